package rawclient

import (
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// TooLargeToSend reports whether the client has refused to send a request because of its size. A
// server that cannot send its response uses the same code, and the same words after "grpc: ".
func TooLargeToSend(err error) bool {
	s := status.Convert(err)
	return s.Code() == codes.ResourceExhausted &&
		strings.HasPrefix(s.Message(), "trying to send message larger than max")
}
