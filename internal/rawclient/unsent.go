package rawclient

import (
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// TooLargeToSend reports whether the client has refused to send a request because of its size.
//
// A server that cannot send its response may use the same code and words, but etcd's limit is
// always math.MaxInt32. "Received message larger than max" proves nothing, because either side may
// say it.
func TooLargeToSend(err error) bool {
	s := status.Convert(err)
	return s.Code() == codes.ResourceExhausted &&
		strings.HasPrefix(s.Message(), "trying to send message larger than max") &&
		!strings.HasSuffix(s.Message(), " vs. 2147483647)")
}
