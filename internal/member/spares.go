package member

import (
	"context"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"google.golang.org/grpc/balancer"

	"example.com/etcd/concurrency/internal/rawclient"
	"example.com/etcd/concurrency/internal/retry"
)

// A member forgets one of etcd's default tokens when it has not seen it for five minutes. A client that moves there
// would have to log in again, which it can't with Config.Token. So while the client is in use, it shows its token to
// all members. That includes the one in use, because old servers don't look at the token of a renewal.

// showEvery is the least pause between two showings. It is short enough for tokens that live for only a minute.
const showEvery = 50 * time.Second

// noteUse is called after a response. It has the token shown, at once if the last time is long enough ago.
func (s *selector) noteUse() {
	if s.used.Load() || s.used.Swap(true) {
		return
	}
	s.mu.Lock()
	defer s.mu.Unlock()
	time.AfterFunc(showEvery-time.Since(s.shown), s.showToken)
}

func (s *selector) showToken() {
	s.mu.Lock()
	defer s.mu.Unlock()
	s.shown = time.Now()
	s.used.Store(false)
	for _, m := range s.members {
		if token := rawclient.Token(m.conn); rawclient.Extensible(token) && token != m.refused {
			go s.show(token, m.conn)
		}
	}
}

// show shows the token to a member. One that refuses it logs a warning, so it is not asked again.
func (s *selector) show(token string, conn balancer.SubConn) {
	err := s.sendEmptyTxn(context.Background(), conn)
	s.mu.Lock()
	defer s.mu.Unlock()
	if i := s.index(conn); i >= 0 && retry.TokenRejected(rpctypes.Error(err)) {
		s.members[i].refused = token
	}
}
