package rawclient

import (
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

var errNoRoute = status.Error(codes.Unimplemented, "")

// NoRoute reports whether err is what Envoy sends to a gRPC client in place of the status 404. A server
// that lacks a method uses the same code, but names the method.
func NoRoute(err error) bool { return errors.Is(err, errNoRoute) }

// NoBackend reports whether err is what Envoy sends while it can't reach a server, although its code does not say so.
//
// Envoy translates its own HTTP responses for a gRPC client. The body becomes the message, and most statuses become
// Unknown. Servers use that code for their own errors too, so only the message tells them apart.
func NoBackend(err error) bool {
	return slices.ContainsFunc(noBackendErrors, func(target error) bool { return errors.Is(err, target) })
}

var noBackendErrors = []error{
	errNoRoute,
	status.Error(codes.Unknown, ""), // 500, for a route without a valid backend
	status.Error(codes.Unknown, "stream timeout"),                       // 408
	status.Error(codes.Unknown, "request timeout"),                      // 408
	status.Error(codes.Unknown, "upstream max stream duration reached"), // 408
}

// HTTPStatus returns the status with which an HTTP server, such as a gateway, has responded in place of
// etcd. It returns 0 for any other error. gRPC reports the status only in the text.
func HTTPStatus(err error) (code int) {
	text := err.Error()
	if _, rest, ok := strings.Cut(text, "unexpected HTTP status code received from server: "); ok {
		_, _ = fmt.Sscanf(rest, "%d", &code)
		return code
	}
	// For a page with the status 200, older versions of gRPC complain only about its type.
	if strings.Contains(text, "transport: received unexpected content-type") {
		return http.StatusOK
	}
	return 0
}
