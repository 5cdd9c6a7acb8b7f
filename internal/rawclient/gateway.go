package rawclient

import (
	"fmt"
	"net/http"
	"strings"
)

// HTTPStatus returns the status with which an HTTP server, such as a gateway, has responded in place of
// etcd. It returns 0 for any other error. gRPC reports the status only in the text.
func HTTPStatus(err error) (status int) {
	if err == nil {
		return 0
	}
	text := err.Error()
	if _, rest, ok := strings.Cut(text, "unexpected HTTP status code received from server: "); ok {
		_, _ = fmt.Sscanf(rest, "%d", &status)
		return status
	}
	// For a page with the status 200, older versions of gRPC complain only about its type.
	if strings.Contains(text, "transport: received unexpected content-type") {
		return http.StatusOK
	}
	return 0
}
