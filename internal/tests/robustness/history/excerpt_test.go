package history

import (
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
)

func TestExcerpt(t *testing.T) {
	h := History{
		{Life: &Life{Name: "queue/a", Token: 7, Lease: 0xabc, Created: time.Second, Deleted: 9, Gone: 500 * time.Second}},
		{Call: &Call{Who: Who{1, Here}, Op: "Campaign", Name: "queue/a", Lease: 0xabc, Return: 2 * time.Second, Error: "gave up"}},
		{Fault: &Fault{What: "stall", On: "client-1", From: 490 * time.Second, To: 499 * time.Second}},
	}
	for at := time.Second; at < 1000*time.Second; at += time.Second {
		h = append(h,
			Record{Call: &Call{Who: Who{2, Here}, Op: "Lock", Name: "queue/a", Lease: 2, Call: at, Return: at}},
			Record{Call: &Call{Who: Who{3, Here}, Op: "Lock", Name: "queue/b", Lease: 3, Call: at, Return: at}})
	}

	got := h.Excerpt(500*time.Second, `client 1 (here): token 7 stayed in the queue of "queue/a"`)
	assert.Contains(t, got, "490.000000 stall: client-1, for 9s")
	assert.Contains(t, got, `499.000000 client 2 (here), lease 2: Lock "queue/a" begins`)
	assert.Contains(t, got, `501.000000 client 2`)
	assert.Contains(t, got, `with token 7, lease abc, is deleted at revision 9`)
	assert.Contains(t, got, `Campaign "queue/a" returns after 2s gave up`, "however old it is")
	assert.NotContains(t, got, "queue/b")
	assert.Less(t, strings.Count(got, "\n"), 100)

	got = h.Excerpt(500*time.Second, `client 3 (here): a session was lost with "an error"`)
	assert.Contains(t, got, "queue/b")
	assert.NotContains(t, got, "queue/a")

	got = h.Excerpt(time.Hour, "there are still 2 leases")
	assert.Contains(t, got, "999.000000 client 2")
	assert.Contains(t, got, "999.000000 client 3")
}
