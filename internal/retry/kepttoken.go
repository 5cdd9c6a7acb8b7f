package retry

import (
	"sync"

	"example.com/etcd/concurrency/internal/rawclient"
)

// A member checks each new watch against the auth token with which its stream was opened, and forgets a default token that
// no request has carried for five minutes. So the program's own stream of watches depends on the client's requests to keep
// its token alive. But etcd's client logs in for each new stream, and sends the new token from then on. After a stream of our
// watches, which upstream would not have opened, the client therefore gets its former token back. Only the new stream uses the new one.
//
// These are the limits:
//
//   - A stream that replaces a broken gRPC stream replaces the token too, and so does each stream of renewals.
//   - So does each renewal through a wrapped Lease. Those overlap all the time, and would keep putting back a token that is dead.
//   - The token of a new stream of watches expires if that gets no watch for five minutes. Its next watch costs a login.
//   - A login that etcd's client sends for the program is invisible here. If it ends while one of our streams is being
//     opened, the stream's login overwrites its token, and the token from before both is put back. If that one was rejected,
//     the next request logs in again. If the login was for the program's first watch, its later watches may be refused.

// keptToken is the state of [Client.WithLogins]. Calls that overlap share it, because a later one may find the token of an
// earlier one's stream in the client.
type keptToken struct {
	mu    sync.Mutex // guards the fields below
	calls int
	token string // to be put back; "" if the client is to use the token of the latest login
}

// WithLogins calls f, which may log in. If keepToken is set and f succeeds, the client then gets its former token back,
// unless requests are failing, or a call without keepToken has overlapped with this one. Don't set keepToken if the former token may be invalid, as
// after a broken stream: the member may be restarting, and then accepts only the tokens of later logins.
func (c *Client) WithLogins(keepToken bool, f func() error) (err error) {
	if !c.CanLogIn() || c.StreamsShareLogins() { // the failover options keep the token of each stream alive
		return f()
	}

	keepToken = keepToken && !c.Disconnected() && c.LastFailure() == nil

	k := &c.kept
	k.mu.Lock()
	if k.calls == 0 {
		k.token = c.Token()
	}
	if !keepToken || !rawclient.Extensible(k.token) {
		k.token = ""
	}
	k.calls++
	k.mu.Unlock()

	defer func() {
		k.mu.Lock()
		defer k.mu.Unlock()
		k.calls--
		if err == nil && k.token != "" && c.Token() != "" { // a login leaves no token if authentication was turned off
			c.SetToken(k.token)
		}
	}()
	return f()
}
