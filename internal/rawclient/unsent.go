package rawclient

import (
	"slices"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// RefusedToSend reports whether gRPC has refused to send a request, and would do so again.
func RefusedToSend(err error) bool {
	s := status.Convert(err)
	switch s.Code() {
	case codes.ResourceExhausted:
		// A server that cannot send its response may use the same code and words, but etcd's limit is
		// always math.MaxInt32. "Received message larger than max" proves nothing, because either side
		// may say it.
		return strings.HasPrefix(s.Message(), "trying to send message larger than max") &&
			!strings.HasSuffix(s.Message(), " vs. 2147483647)")
	case codes.Internal:
		return slices.ContainsFunc(invalidRequest, func(text string) bool { return strings.Contains(s.Message(), text) })
	}
	return false
}

// invalidRequest is what gRPC says about metadata and call options before it sends anything. Only the
// text tells these errors from others with the code Internal, such as a reset stream.
var invalidRequest = []string{
	`header key "`,
	"there is an empty key in the header",
	"header list size to send violates the maximum size",
	"Compressor is not installed for requested grpc-encoding",
}
