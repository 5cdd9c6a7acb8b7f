package rawclient

import (
	"cmp"
	"strconv"
	"strings"

	"google.golang.org/grpc/status"
)

// PlainText returns the text of an error without the layers in which gRPC wraps it, such as "rpc error: code =
// Unavailable desc = connection error: desc = ". A layer that it doesn't recognize stays.
func PlainText(err error) string {
	text := cmp.Or(status.Convert(err).Message(), err.Error())
	_, quoted, _ := strings.Cut(text, "connection error: desc = ")
	if inner, err := strconv.Unquote(quoted); err == nil {
		return strings.TrimPrefix(strings.TrimPrefix(inner, "transport: "), "Error while dialing: ")
	}
	return text
}
