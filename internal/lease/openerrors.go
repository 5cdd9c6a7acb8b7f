package lease

import (
	"errors"
	"fmt"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	v3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency/internal/errs"
	"example.com/etcd/concurrency/internal/perclient"
	"example.com/etcd/concurrency/internal/retry"
)

// A timeoutError says that no server has done what [Open] was waiting for. Locks and RunLeader keep it for their Health,
// so its text has nothing about the connection, which may have changed by then.
type timeoutError struct {
	waited time.Duration
	action string // such as "granted a lease"
	cause  error
}

func (e *timeoutError) Error() string {
	return fmt.Sprintf("concurrency: no server %s within %v", e.action, e.waited)
}

func (e *timeoutError) Unwrap() error { return e.cause }

// noResponse returns a timeoutError that wraps cause and the last error of a request, which may be nil.
func noResponse(waited time.Duration, action string, cause, last error) error {
	if last != nil {
		cause = fmt.Errorf("%w, after %w", cause, last)
	}
	return retry.WithReason(&timeoutError{waited, action, cause}, last)
}

// TimedOut reports whether [Open] has failed with err because no server has responded in time.
func TimedOut(err error) bool {
	_, ok := errors.AsType[*timeoutError](err)
	return ok
}

// ForNewSession returns an error of [Open] as NewSession reports it, whose caller has to retry a timeout itself.
func ForNewSession(client *v3.Client, err error) error {
	e, ok := errors.AsType[*timeoutError](err)
	if !ok {
		return err
	}

	state := "without a connection"
	if conn := client.ActiveConnection(); conn != nil {
		state = fmt.Sprintf("connection %v", conn.GetState())
	}
	conn := perclient.Of(client).Conn
	return fmt.Errorf("concurrency: NewSession: no server of %v (%s) %s within %v; the call can be retried: %w",
		errs.OneLine(fmt.Sprint(conn.Endpoints())), state, e.action, e.waited, errs.Inner(conn.Explain(e.cause)))
}

type marginError struct{ margin, ttl time.Duration }

func (e marginError) Error() string {
	return fmt.Sprintf("concurrency: a safety margin of %v does not lie within the TTL of %v", e.margin, e.ttl)
}

// InvalidConfig reports whether [Open] has failed with err because of a value that can never work.
func InvalidConfig(err error) bool {
	_, invalidMargin := errors.AsType[marginError](err)
	return invalidMargin || errors.Is(err, rpctypes.ErrLeaseTTLTooLarge)
}
