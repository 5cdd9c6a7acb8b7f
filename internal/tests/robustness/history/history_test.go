package history_test

import (
	"encoding/json"
	"fmt"
	"io"
	"strings"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency/internal/tests/robustness/history"
)

// cases are histories of a few lines, with times of a few nanoseconds: what a check must let
// pass, and what it must find.
var cases = []struct {
	name    string
	found   string // the properties violated, and by whom
	history string
}{
	{"one after the other", "", `
{"hold":{"client":1,"package":"here","name":"a","token":5,"start":10,"end":20}}
{"hold":{"client":2,"package":"here","name":"a","token":7,"start":20,"end":30}}
{"life":{"name":"a","token":5,"deleted":8,"gone":21}}
{"life":{"name":"a","token":7}}`},
	{"two at once", "overlap here", `
{"hold":{"client":1,"package":"here","name":"a","token":5,"start":10,"end":21}}
{"hold":{"client":2,"package":"here","name":"a","token":7,"start":20,"end":30}}
{"life":{"name":"a","token":5,"deleted":8,"gone":22}}
{"life":{"name":"a","token":7}}`},
	{"two at once, on two names", "", `
{"hold":{"client":1,"package":"here","name":"a","token":5,"start":10,"end":21}}
{"hold":{"client":2,"package":"here","name":"b","token":7,"start":20,"end":30}}
{"life":{"name":"a","token":5,"deleted":8,"gone":22}}
{"life":{"name":"b","token":7}}`},
	{"two sessions of one participant at once", "overlap here", `
{"hold":{"client":1,"package":"here","name":"a","token":5,"start":10,"end":21}}
{"hold":{"client":1,"package":"here","name":"a","token":7,"start":20,"end":30}}
{"life":{"name":"a","token":5,"deleted":8,"gone":22}}
{"life":{"name":"a","token":7}}`},
	{"one ticket of one participant twice", "", `
{"hold":{"client":1,"package":"here","name":"a","token":5,"start":10,"end":21}}
{"hold":{"client":1,"package":"here","name":"a","token":5,"start":20,"end":30}}
{"life":{"name":"a","token":5}}`},
	{"two at once, one of them upstream", "overlap upstream", `
{"hold":{"client":1,"package":"here","name":"a","token":5,"start":10,"end":21}}
{"hold":{"client":2,"package":"upstream","name":"a","token":7,"start":20,"end":30}}
{"life":{"name":"a","token":5,"deleted":8,"gone":22}}
{"life":{"name":"a","token":7}}`},
	{"after its key was seen to go, in upstream's way", "overstay here, overlap upstream", `
{"hold":{"client":1,"package":"here","name":"a","token":5,"start":10,"end":23}}
{"hold":{"client":2,"package":"upstream","name":"a","token":7,"start":20,"end":30}}
{"life":{"name":"a","token":5,"deleted":8,"gone":19}}
{"life":{"name":"a","token":7}}`},
	{"two at once, since an operator deleted the key", "", `
{"hold":{"client":1,"package":"here","name":"a","token":5,"start":10,"end":21}}
{"loss":{"name":"a","token":5,"at":18}}
{"hold":{"client":2,"package":"here","name":"a","token":7,"start":20,"end":30}}
{"life":{"name":"a","token":5,"deleted":8,"gone":19}}
{"life":{"name":"a","token":7}}`},
	{"two at once, since an operator revoked another lease", "overlap here", `
{"hold":{"client":1,"package":"here","name":"a","token":5,"lease":1,"start":10,"end":21}}
{"loss":{"lease":2,"at":18}}
{"hold":{"client":2,"package":"here","name":"a","token":7,"lease":2,"start":17,"end":30}}
{"life":{"name":"a","token":5,"deleted":8,"gone":22}}
{"life":{"name":"a","token":7}}`},
	{"past the deadline, by as much as a timer may be late", "", `
{"hold":{"client":1,"package":"here","name":"a","token":5,"start":10,"end":21,"deadline":19}}
{"hold":{"client":2,"package":"here","name":"a","token":7,"start":20,"end":30}}
{"life":{"name":"a","token":5,"deleted":8,"gone":19}}
{"life":{"name":"a","token":7}}`},
	{"past the deadline for long", "lateness here", `
{"hold":{"client":1,"package":"here","name":"a","token":5,"start":10,"end":300000000,"deadline":19}}
{"life":{"name":"a","token":5}}`},
	{"owning after the loss", "claim here", `
{"hold":{"client":1,"package":"here","name":"a","token":5,"rev":9,"start":20,"end":30}}
{"loss":{"name":"a","token":5,"at":15}}
{"life":{"name":"a","token":5,"deleted":8,"gone":17}}`},
	{"a key that nobody wants, while its session is answered", "stray here", `
{"call":{"client":1,"package":"here","op":"Lock","name":"a","lease":7,"call":1,"return":90,"ended":80,"error":"context canceled"}}
{"life":{"name":"a","token":5,"lease":7,"created":10,"deleted":30,"gone":7000000000}}` + answeredAt(1, 2, 3, 4, 5, 6)},
	{"a key that nobody wants, while its session is answered between outages", "", `
{"call":{"client":1,"package":"here","op":"Lock","name":"a","lease":7,"call":1,"return":90,"ended":80,"error":"context canceled"}}
{"life":{"name":"a","token":5,"lease":7,"created":10,"deleted":30,"gone":12000000000}}` + answeredAt(1, 2, 3, 5, 6, 7, 8, 10, 11)},
	{"the key of a late join, until a paced read", "", `
{"call":{"client":1,"package":"here","op":"Lock","name":"a","lease":7,"call":1,"return":90,"ended":80,"error":"context canceled"}}
{"life":{"name":"a","token":5,"lease":7,"created":100,"deleted":30,"gone":7000000000}}` + answeredAt(1, 2, 3, 4, 5, 6)},
	{"the key of a late join, for longer than any pace", "stray here", `
{"call":{"client":1,"package":"here","op":"Lock","name":"a","lease":7,"call":1,"return":90,"ended":80,"error":"context canceled"}}
{"life":{"name":"a","token":5,"lease":7,"created":100,"deleted":30,"gone":17000000000}}` + answeredAt(11, 12, 13, 14, 15, 16)},
	{"a key that was held, and whose event is late", "stray here", `
{"call":{"client":1,"package":"here","op":"Lock","name":"a","lease":7,"call":1,"return":20}}
{"hold":{"client":1,"package":"here","name":"a","token":5,"lease":7,"start":20,"end":90}}
{"life":{"name":"a","token":5,"lease":7,"created":100,"deleted":30,"gone":7000000000}}` + answeredAt(1, 2, 3, 4, 5, 6)},
	{"a key that nobody wants, and no server answers", "", `
{"call":{"client":1,"package":"here","op":"Lock","name":"a","lease":7,"call":1,"return":90,"ended":80,"error":"context canceled"}}
{"life":{"name":"a","token":5,"lease":7,"created":10,"deleted":30,"gone":7000000000}}` + strings.Repeat(`
{"call":{"client":1,"package":"here","op":"TryLock","name":"b","lease":7,"call":5999999999,"return":6000000000,"ended":5999999999,"error":"context canceled"}}`, 3)},
	{"a key that is used", "", `
{"call":{"client":1,"package":"here","op":"Lock","name":"a","lease":7,"call":1,"return":90,"ended":80,"error":"context canceled"}}
{"life":{"name":"a","token":5,"lease":7,"created":10,"deleted":30,"gone":7000000000}}
{"call":{"client":1,"package":"here","op":"Lock","name":"a","lease":7,"call":100,"return":5000000000,"ended":4999999999,"error":"context canceled"}}` + answeredAt(1, 2, 3, 4, 5, 6)},
	{"before the deadline", "overlap here", `
{"hold":{"client":1,"package":"here","name":"a","token":5,"start":10,"end":24,"deadline":25}}
{"hold":{"client":2,"package":"here","name":"a","token":7,"start":20,"end":30}}
{"life":{"name":"a","token":5,"deleted":8,"gone":25}}
{"life":{"name":"a","token":7}}`},
	{"an older token after a newer one", "token here, claim here", `
{"hold":{"client":2,"package":"here","name":"a","token":7,"start":10,"end":20}}
{"hold":{"client":1,"package":"here","name":"a","token":5,"start":30,"end":40}}
{"life":{"name":"a","token":5}}
{"life":{"name":"a","token":7,"deleted":9,"gone":20}}`},
	{"held without a key", "claim here", `
{"hold":{"client":1,"package":"here","name":"a","token":6,"start":10,"end":20}}
{"life":{"name":"a","token":5}}`},
	{"held behind another", "claim here", `
{"hold":{"client":1,"package":"here","name":"a","token":7,"rev":8,"start":10,"end":20}}
{"life":{"name":"a","token":5,"deleted":9,"gone":12}}
{"life":{"name":"a","token":7}}`},
	{"held when the one ahead was gone", "", `
{"hold":{"client":1,"package":"here","name":"a","token":7,"rev":9,"start":13,"end":20}}
{"life":{"name":"a","token":5,"deleted":9,"gone":12}}
{"life":{"name":"a","token":7}}`},
	{"held after its deletion", "claim here", `
{"hold":{"client":1,"package":"here","name":"a","token":7,"rev":11,"start":13,"end":20}}
{"life":{"name":"a","token":7,"deleted":11,"gone":30}}`},
	{"still held when the key had gone", "overstay upstream", `
{"hold":{"client":1,"package":"upstream","name":"a","token":5,"start":10,"end":20}}
{"life":{"name":"a","token":5,"deleted":8,"gone":19}}`},
	{"guarded writes, tokens rising", "", `
{"write":{"client":2,"package":"here","name":"a","token":7,"rev":9,"at":12}}
{"write":{"client":1,"package":"here","name":"a","token":5,"rev":8,"at":10}}
{"write":{"client":1,"package":"here","name":"b","token":5,"rev":10,"at":13}}
{"write":{"client":2,"package":"here","name":"a","token":7,"rev":11,"at":14}}`},
	{"a guarded write of a former owner", "write here", `
{"write":{"client":1,"package":"here","name":"a","token":5,"rev":8,"at":10}}
{"write":{"client":2,"package":"here","name":"a","token":7,"rev":9,"at":12}}
{"write":{"client":1,"package":"here","name":"a","token":5,"rev":10,"at":13}}`},
	{"a guarded write of the head of the line", "", `
{"life":{"name":"a","token":5,"deleted":8,"gone":12}}
{"life":{"name":"a","token":7}}
{"write":{"client":1,"package":"here","name":"a","token":5,"rev":7,"at":10}}
{"write":{"client":2,"package":"here","name":"a","token":7,"rev":9,"at":12}}`},
	{"a guarded write of one who waits", "write upstream", `
{"life":{"name":"a","token":5,"deleted":8,"gone":12}}
{"life":{"name":"a","token":7}}
{"write":{"client":2,"package":"upstream","name":"a","token":7,"rev":7,"at":10}}`},
	{"a guarded write after the loss, nobody following", "write here", `
{"life":{"name":"a","token":5,"deleted":8,"gone":12}}
{"write":{"client":1,"package":"here","name":"a","token":5,"rev":9,"at":13}}`},

	{"one batch for different queues", "", `
{"life":{"name":"a/sub-0","token":5}}
{"life":{"name":"a/sub-1","token":5}}
{"life":{"name":"b","token":5}}`},
	{"one batch with two tickets of a name", "batch here", `
{"life":{"name":"a/sub-0","number":"1","token":5}}
{"life":{"name":"a/sub-0","number":"2","token":5}}`},
	{"one batch with nested names", "batch here", `
{"life":{"name":"a/sub-0","token":5}}
{"life":{"name":"a","token":5}}`},
	{"the loss of another key of the batch is no excuse", "overstay here", `
{"hold":{"client":1,"package":"here","name":"a","token":5,"start":10,"end":20}}
{"loss":{"name":"b","token":5,"at":15}}
{"life":{"name":"a","token":5,"deleted":8,"gone":19}}`},
	{"a reader behind the reader of a nested lock", "claim here", `
{"hold":{"client":1,"package":"here","name":"a","kind":"r","token":7,"start":10,"end":20}}
{"life":{"name":"a/sub-0","kind":"r","token":5}}
{"life":{"name":"a","kind":"r","token":7}}`},
	{"a nested lock does not wait for the outer one", "", `
{"hold":{"client":1,"package":"here","name":"a/sub-0","token":7,"start":10,"end":20}}
{"life":{"name":"a","token":5}}
{"life":{"name":"a/sub-0","token":7}}`},

	{"goroutines that pass a token on", "", `
{"hold":{"client":1,"package":"here","name":"a","token":5,"passed":1,"start":10,"end":20}}
{"hold":{"client":1,"package":"here","name":"a","token":5,"passed":2,"start":20,"end":30}}
{"hold":{"client":1,"package":"here","name":"a","token":7,"passed":1,"start":40,"end":50}}
{"life":{"name":"a","token":5,"deleted":6,"gone":35}}
{"life":{"name":"a","token":7}}`},
	{"two goroutines at once", "overlap here", `
{"hold":{"client":1,"package":"here","name":"a","token":5,"passed":1,"start":10,"end":21}}
{"hold":{"client":1,"package":"here","name":"a","token":5,"passed":2,"start":20,"end":30}}
{"life":{"name":"a","token":5}}`},
	{"two goroutines with one pair of numbers", "token here", `
{"hold":{"client":1,"package":"here","name":"a","token":5,"passed":2,"start":10,"end":20}}
{"hold":{"client":1,"package":"here","name":"a","token":5,"passed":2,"start":20,"end":30}}
{"life":{"name":"a","token":5}}`},

	{"two permits of two", "", `
{"hold":{"client":1,"package":"here","name":"a","kind":"p","most":2,"token":5,"start":10,"end":30}}
{"hold":{"client":2,"package":"here","name":"a","kind":"p","most":2,"token":6,"start":20,"end":30}}
{"life":{"name":"a","kind":"p","token":5}}
{"life":{"name":"a","kind":"p","token":6}}`},
	{"three permits of two", "crowd here, claim here", `
{"hold":{"client":1,"package":"here","name":"a","kind":"p","most":2,"token":5,"start":10,"end":30}}
{"hold":{"client":2,"package":"here","name":"a","kind":"p","most":2,"token":6,"start":20,"end":30}}
{"hold":{"client":3,"package":"here","name":"a","kind":"p","most":2,"token":7,"rev":9,"start":25,"end":30}}
{"life":{"name":"a","kind":"p","token":5,"deleted":12,"gone":40}}
{"life":{"name":"a","kind":"p","token":6,"deleted":13,"gone":40}}
{"life":{"name":"a","kind":"p","token":7}}`},
	{"a writer beside a reader", "overlap here, claim here", `
{"hold":{"client":1,"package":"here","name":"a","kind":"r","token":5,"start":10,"end":30}}
{"hold":{"client":2,"package":"here","name":"a","token":6,"rev":7,"start":20,"end":30}}
{"life":{"name":"a","kind":"r","token":5,"deleted":9,"gone":40}}
{"life":{"name":"a","token":6}}`},

	{"two rounds of two, a dead one in between", "", `
{"life":{"name":"m","lease":1,"token":2,"deleted":6,"gone":20}}
{"life":{"name":"m","lease":2,"token":3,"deleted":7,"gone":21}}
{"round":{"name":"m","of":2,"last":3,"rev":4,"at":10}}
{"visit":{"client":1,"package":"here","name":"m","lease":1,"from":1,"in":5,"out":7,"at":22}}
{"visit":{"client":2,"package":"here","name":"m","lease":2,"from":1,"in":4,"out":8,"at":22}}
{"life":{"name":"m","lease":3,"token":8,"deleted":9,"gone":30}}
{"life":{"name":"m","lease":1,"token":10}}
{"life":{"name":"m","lease":2,"token":11}}
{"round":{"name":"m","of":2,"last":11,"rev":12,"at":40}}
{"visit":{"client":1,"package":"here","name":"m","lease":1,"from":9,"in":12,"at":50}}`},
	{"a round with one who is dead", "round here", `
{"life":{"name":"m","lease":1,"token":2,"deleted":4,"gone":20}}
{"life":{"name":"m","lease":2,"token":3}}
{"round":{"name":"m","of":2,"last":3,"rev":5,"at":10}}`},
	{"a round with one too many", "round here", `
{"life":{"name":"m","lease":1,"token":2}}
{"life":{"name":"m","lease":2,"token":3}}
{"round":{"name":"m","of":1,"last":3,"rev":5,"at":10}}`},
	{"a round before the one before has ended", "round here", `
{"life":{"name":"m","lease":1,"token":2}}
{"round":{"name":"m","of":1,"last":2,"rev":3,"at":10}}
{"life":{"name":"m","lease":2,"token":4}}
{"round":{"name":"m","of":1,"last":4,"rev":5,"at":20}}`},
	{"let in before the round began", "visit here", `
{"life":{"name":"m","lease":1,"token":2}}
{"visit":{"client":1,"package":"here","name":"m","lease":1,"from":1,"in":2,"at":10}}
{"round":{"name":"m","of":1,"last":2,"rev":3,"at":20}}`},
	{"let in by the round of a ticket that was gone", "visit here", `
{"life":{"name":"m","lease":1,"token":2,"deleted":4,"gone":10}}
{"round":{"name":"m","of":1,"last":2,"rev":3,"at":10}}
{"life":{"name":"m","lease":1,"token":6}}
{"visit":{"client":1,"package":"here","name":"m","lease":1,"from":5,"in":7,"at":20}}`},
	{"left before the others", "visit here", `
{"life":{"name":"m","lease":1,"token":2,"deleted":5,"gone":20}}
{"life":{"name":"m","lease":2,"token":3,"deleted":7,"gone":30}}
{"round":{"name":"m","of":2,"last":3,"rev":4,"at":10}}
{"visit":{"client":1,"package":"here","name":"m","lease":1,"from":1,"in":4,"out":6,"at":20}}`},
	{"past a barrier that was open at a time", "", `
{"life":{"name":"g","token":3,"deleted":6,"gone":20}}
{"life":{"name":"g","token":7}}
{"sighting":{"client":1,"package":"here","name":"g","token":0,"from":4,"to":8,"at":20}}`},
	{"no leader while a key of the own session was first", "", `
{"life":{"name":"e","token":3,"lease":2,"deleted":6,"gone":20}}
{"sighting":{"client":1,"package":"here","name":"e","lease":2,"token":0,"from":4,"to":5,"at":20}}`},
	{"no leader while a key of the own session was second", "sighting here", `
{"life":{"name":"e","token":3,"lease":1,"deleted":6,"gone":20}}
{"life":{"name":"e","token":4,"lease":2}}
{"sighting":{"client":1,"package":"here","name":"e","lease":2,"token":0,"from":4,"to":5,"at":20}}`},
	{"past a barrier that was closed", "sighting here", `
{"life":{"name":"g","token":3,"deleted":6,"gone":20}}
{"sighting":{"client":1,"package":"here","name":"g","token":0,"from":4,"to":5,"at":20}}`},

	{"a waiter that kept its position", "", `
{"call":{"client":1,"package":"here","op":"Lock","name":"a","lease":3,"call":10,"return":20}}
{"life":{"name":"a","token":5,"lease":3,"created":11,"deleted":8,"gone":30}}
{"hold":{"client":1,"package":"here","name":"a","token":5,"lease":3,"start":21,"end":25}}`},
	{"a waiter that lost its position", "order here", `
{"call":{"client":1,"package":"here","op":"Lock","name":"a","lease":3,"call":10,"return":20}}
{"life":{"name":"a","token":5,"lease":3,"created":11,"deleted":6,"gone":15}}
{"life":{"name":"a","token":7,"lease":3,"created":16}}
{"hold":{"client":1,"package":"here","name":"a","token":7,"lease":3,"start":21,"end":25}}`},
	{"an evicted waiter that deleted the key of its late join", "", `
{"call":{"client":1,"package":"here","op":"Lock","name":"a","lease":3,"call":10,"return":20}}
{"loss":{"name":"a","token":3,"at":12}}
{"life":{"name":"a","token":3,"lease":3,"created":11,"deleted":4,"gone":13}}
{"life":{"name":"a","token":5,"lease":3,"created":14,"deleted":6,"gone":15}}
{"life":{"name":"a","token":7,"lease":3,"created":16}}
{"hold":{"client":1,"package":"here","name":"a","token":7,"lease":3,"start":21,"end":25}}`},
	{"a key that was gone before the call, and whose events came late", "", `
{"hold":{"client":2,"package":"here","name":"b","token":7,"start":5,"end":6}}
{"life":{"name":"b","token":7}}
{"call":{"client":1,"package":"here","op":"Lock","name":"a","lease":3,"call":10,"return":20}}
{"life":{"name":"a","token":5,"lease":3,"created":26,"deleted":6,"gone":27}}
{"life":{"name":"a","token":8,"lease":3,"created":28}}
{"hold":{"client":1,"package":"here","name":"a","token":8,"lease":3,"start":21,"end":25}}`},
	{"a leadership that was not recorded, and the next one", "", `
{"call":{"client":1,"package":"here","op":"Campaign","name":"a","lease":3,"call":10,"return":20}}
{"call":{"client":1,"package":"here","op":"Proclaim","name":"a","lease":3,"call":20,"return":21,"error":"refused"}}
{"call":{"client":1,"package":"here","op":"Resign","name":"a","lease":3,"call":22,"return":24}}
{"life":{"name":"a","token":5,"lease":3,"created":11,"deleted":6,"gone":25}}
{"call":{"client":1,"package":"here","op":"Campaign","name":"a","lease":3,"call":30,"return":40}}
{"life":{"name":"a","token":7,"lease":3,"created":31}}
{"hold":{"client":1,"package":"here","name":"a","token":7,"lease":3,"start":41,"end":45}}`},
	{"a waiter whose key an operator deleted", "", `
{"call":{"client":1,"package":"here","op":"Lock","name":"a","lease":3,"call":10,"return":20}}
{"loss":{"name":"a","token":5,"at":14}}
{"life":{"name":"a","token":5,"lease":3,"created":11,"deleted":6,"gone":15}}
{"life":{"name":"a","token":7,"lease":3,"created":16}}
{"hold":{"client":1,"package":"here","name":"a","token":7,"lease":3,"start":21,"end":25}}`},
	{"a waiter whose sibling has withdrawn", "", `
{"call":{"client":1,"package":"here","op":"Lock","name":"a","lease":3,"call":1,"return":9,"ended":8,"error":"context canceled"}}
{"call":{"client":1,"package":"here","op":"Lock","name":"a","lease":3,"call":10,"return":20}}
{"life":{"name":"a","token":5,"lease":3,"created":11,"deleted":6,"gone":15}}
{"life":{"name":"a","token":7,"lease":3,"created":16}}
{"hold":{"client":1,"package":"here","name":"a","token":7,"lease":3,"start":21,"end":25}}`},
	{"a waiter whose sibling unlocks", "", `
{"call":{"client":1,"package":"here","op":"Unlock","name":"a","lease":3,"call":9,"return":11}}
{"call":{"client":1,"package":"here","op":"Campaign","name":"a","lease":3,"call":10,"return":20}}
{"life":{"name":"a","token":5,"lease":3,"created":11,"deleted":6,"gone":15}}
{"life":{"name":"a","token":7,"lease":3,"created":16}}
{"hold":{"client":1,"package":"here","name":"a","token":7,"lease":3,"start":21,"end":25}}`},
	{"a lock taken twice, of which the news came late", "", `
{"call":{"client":1,"package":"here","op":"Lock","name":"a","lease":3,"call":1,"return":3}}
{"hold":{"client":1,"package":"here","name":"a","token":5,"lease":3,"start":4,"end":6}}
{"call":{"client":1,"package":"here","op":"Unlock","name":"a","lease":3,"call":6,"return":9}}
{"call":{"client":1,"package":"here","op":"Lock","name":"a","lease":3,"call":10,"return":20}}
{"life":{"name":"a","token":5,"lease":3,"created":11,"deleted":6,"gone":15}}
{"life":{"name":"a","token":7,"lease":3,"created":16}}
{"hold":{"client":1,"package":"here","name":"a","token":7,"lease":3,"start":21,"end":25}}`},

	{"leaders seen", "", `
{"life":{"name":"a","token":5,"deleted":8,"gone":12}}
{"life":{"name":"a","token":7}}
{"sighting":{"client":3,"package":"here","name":"a","token":5,"from":7,"to":7,"at":11}}
{"sighting":{"client":3,"package":"here","name":"a","token":7,"from":8,"to":8,"at":13}}
{"sighting":{"client":3,"package":"here","name":"a","token":0,"from":4,"to":4,"at":9}}`},
	{"a candidate seen as the leader", "sighting here", `
{"life":{"name":"a","token":5,"deleted":8,"gone":12}}
{"life":{"name":"a","token":7}}
{"sighting":{"client":3,"package":"here","name":"a","token":7,"from":7,"to":7,"at":11}}`},
	{"a former leader seen as the leader", "sighting here", `
{"life":{"name":"a","token":5,"deleted":8,"gone":12}}
{"life":{"name":"a","token":7}}
{"sighting":{"client":3,"package":"here","name":"a","token":5,"from":8,"to":8,"at":11}}`},
	{"a leader not seen", "sighting here", `
{"life":{"name":"a","token":5,"deleted":8,"gone":12}}
{"sighting":{"client":3,"package":"here","name":"a","token":0,"from":7,"to":7,"at":11}}`},
	{"a vacancy between two leaders", "", `
{"life":{"name":"a","token":5,"deleted":8,"gone":12}}
{"life":{"name":"a","token":9}}
{"sighting":{"client":3,"package":"here","name":"a","token":0,"from":7,"to":12,"at":11}}`},
	{"a vacancy where one leader followed the other", "sighting here", `
{"life":{"name":"a","token":5,"deleted":8,"gone":12}}
{"life":{"name":"a","token":7}}
{"sighting":{"client":3,"package":"here","name":"a","token":0,"from":7,"to":12,"at":11}}`},
	{"a vacancy in a line that nobody ever stood in", "", `
{"sighting":{"client":3,"package":"here","name":"a","token":0,"from":7,"to":12,"at":11}}`},
	{"revisions that go back", "observer here", `
{"life":{"name":"a","token":5}}
{"sighting":{"client":3,"package":"here","stream":1,"name":"a","token":5,"from":9,"to":9,"at":11}}
{"sighting":{"client":3,"package":"here","stream":1,"name":"a","token":5,"from":8,"to":8,"at":12}}`},
	{"revisions that go back in another call", "", `
{"life":{"name":"a","token":5}}
{"sighting":{"client":3,"package":"here","stream":1,"name":"a","token":5,"from":9,"to":9,"at":11}}
{"sighting":{"client":3,"package":"here","stream":2,"name":"a","token":5,"from":8,"to":8,"at":12}}`},
	{"a call that returned with its context", "", `
{"call":{"client":1,"package":"here","op":"Lock","call":1,"return":1000000000,"ended":900000000}}`},
	{"a call on a context that had ended", "", `
{"call":{"client":1,"package":"here","op":"Lock","call":9000000000,"return":9000000001,"ended":1}}`},
	{"a call that did not return with its context", "wait here", `
{"call":{"client":1,"package":"here","op":"Lock","call":1,"return":9000000000,"ended":900000000}}`},
	{"a call that took as long as it may", "", `
{"call":{"client":1,"package":"here","op":"NewSession","call":1,"return":2500000000,"due":2000000001}}`},
	{"a call that took longer than it may", "wait here", `
{"call":{"client":1,"package":"here","op":"Close","call":1,"return":9000000000,"due":2000000001}}`},
	{"errors of lost sessions", "", `
{"call":{"client":1,"package":"here","op":"TryLock","call":1,"return":2,"error":"mutex: Locked by another session"}}
{"call":{"client":1,"package":"here","op":"Do","call":1,"return":2,"error":"mutex: session is expired"}}
{"call":{"client":1,"package":"here","op":"Lead","call":1,"return":2,"error":"etcdserver: requested lease not found"}}
{"call":{"client":1,"package":"here","op":"Proclaim","call":1,"return":2,"error":"election: not leader"}}`},
	{"a loss, and a release that finds the lease gone", "", `
{"call":{"client":1,"package":"here","op":"Do","call":1,"return":2,"error":"mutex: session is expired: the key was deleted; mutex: session is expired: the server does not have the lease any more"}}`},
	{"a loss, and a release that was not retried", "error here", `
{"call":{"client":1,"package":"here","op":"Do","call":1,"return":2,"error":"mutex: session is expired: the key was deleted; etcdserver: no leader"}}`},
	{"a loss that is reported twice", "error here", `
{"call":{"client":1,"package":"here","op":"Do","call":1,"return":2,"error":"mutex: session is expired: the key was deleted; mutex: session is expired: the key was deleted"}}`},
	{"an error with the end of the context", "", `
{"call":{"client":1,"package":"here","op":"Unlock","call":1,"return":2,"ended":2,"error":"context deadline exceeded"}}`},
	{"an error without the end of the context", "error here", `
{"call":{"client":1,"package":"here","op":"Unlock","call":1,"return":2,"error":"context deadline exceeded"}}`},
	{"a Lock that did not wait", "error here", `
{"call":{"client":1,"package":"here","op":"Lock","call":1,"return":2,"error":"mutex: Locked by another session"}}`},
	{"an error of the package's own making", "error here", `
{"call":{"client":1,"package":"here","op":"read","call":1,"return":2,"ended":2,"error":"etcdserver: mvcc: required revision is a future revision"}}`},
	{"a transaction that has met five compactions", "", `
{"fault":{"what":"compact","on":"revision 3: <nil>","from":3,"to":3}}
{"fault":{"what":"compact","on":"revision 4: <nil>","from":4,"to":4}}
{"fault":{"what":"compact","on":"revision 5: <nil>","from":5,"to":5}}
{"fault":{"what":"compact","on":"revision 6: <nil>","from":6,"to":6}}
{"fault":{"what":"compact","on":"revision 7: <nil>","from":7,"to":7}}
{"call":{"client":1,"package":"here","op":"read","call":2,"return":8,"error":"etcdserver: mvcc: required revision has been compacted"}}`},
	{"a transaction that has met only four compactions", "error here", `
{"fault":{"what":"compact","on":"revision 1: <nil>","from":1,"to":1}}
{"fault":{"what":"compact","on":"revision 3: <nil>","from":3,"to":3}}
{"fault":{"what":"compact","on":"revision 4: <nil>","from":4,"to":4}}
{"fault":{"what":"compact","on":"revision 5: <nil>","from":5,"to":5}}
{"fault":{"what":"compact","on":"revision 6: <nil>","from":6,"to":6}}
{"fault":{"what":"compact","on":"revision 6: etcdserver: mvcc: required revision has been compacted","from":6,"to":6}}
{"fault":{"what":"compact","on":"revision 9: <nil>","from":9,"to":9}}
{"call":{"client":1,"package":"here","op":"read","call":2,"return":8,"error":"etcdserver: mvcc: required revision has been compacted"}}`},
	{"upstream's errors", "", `
{"call":{"client":1,"package":"upstream","op":"Lock","call":1,"return":2,"error":"etcdserver: mvcc: required revision has been compacted"}}`},

	{"read committed", "", `
{"txn":{"client":1,"package":"here","level":"ReadCommitted","reads":{"x":""},"writes":{"x":"1"},"call":1,"return":5}}
{"txn":{"client":2,"package":"here","level":"ReadCommitted","reads":{"x":""},"writes":{"x":"2"},"call":6,"return":9}}
{"commit":{"key":"x","value":"1","at":3}}
{"commit":{"key":"x","value":"2","at":7}}`},
	{"a commit carried out twice", "doubled here", `
{"txn":{"client":1,"package":"here","writes":{"x":"1"},"call":1,"return":5}}
{"commit":{"key":"x","value":"1","at":3}}
{"commit":{"key":"x","value":"1","at":4}}`},
	{"a commit lost", "lost here", `
{"txn":{"client":1,"package":"here","writes":{"x":"1"},"call":1,"return":5}}
{"txn":{"client":1,"package":"here","writes":{"x":"2"},"call":6,"return":9}}
{"commit":{"key":"x","value":"2","at":8}}`},
	{"a read of what was never committed", "dirty here, serializability here", `
{"txn":{"client":2,"package":"here","level":"ReadCommitted","reads":{"x":"1"},"call":6,"return":9}}
{"commit":{"key":"x","value":"2","at":7}}`},
	{"reads by revision", "", `
{"txn":{"client":1,"package":"here","writes":{"x":"1"},"call":1,"return":2}}
{"txn":{"client":1,"package":"here","reads":{"x":"1"},"revs":{"x":7,"y":0},"call":5,"return":6}}
{"commit":{"key":"x","value":"1","rev":7,"at":2}}`},
	{"a stale read by revision", "serializability here", `
{"txn":{"client":1,"package":"here","writes":{"x":"1"},"call":1,"return":2}}
{"txn":{"client":1,"package":"here","revs":{"x":0},"call":5,"return":6}}
{"commit":{"key":"x","value":"1","rev":7,"at":2}}`},
	{"a revision of which nobody knows", "dirty here, serializability here", `
{"txn":{"client":1,"package":"here","revs":{"x":9},"call":5,"return":6}}
{"commit":{"key":"z","value":"1","rev":7,"at":9}}`},
	{"a revision that is not that of the value", "dirty here, serializability here", `
{"txn":{"client":1,"package":"here","writes":{"x":"1"},"call":1,"return":2}}
{"txn":{"client":1,"package":"here","reads":{"x":"1"},"revs":{"x":0},"call":5,"return":6}}
{"commit":{"key":"x","value":"1","rev":7,"at":2}}`},
	{"unknown to the client, unknown to the servers", "serializability here, dirty here", `
{"txn":{"client":1,"package":"here","writes":{"x":"1"},"call":1,"return":5,"unknown":true}}
{"txn":{"client":2,"package":"here","reads":{"x":"1"},"call":7,"return":8}}
{"commit":{"key":"x","value":"2","at":9}}`},
}

// answeredAt returns calls of the lease 7 that are answered at the given seconds.
func answeredAt(seconds ...time.Duration) (calls string) {
	for _, s := range seconds {
		calls += fmt.Sprintf(`
{"call":{"client":1,"package":"here","op":"TryLock","name":"b","lease":7,"call":%d,"return":%d}}`, s*time.Second-1, s*time.Second)
	}
	return calls
}

func TestChecks(t *testing.T) {
	for _, c := range cases {
		t.Run(c.name, func(t *testing.T) {
			h := decode(t, c.history)
			var found []string
			for _, v := range history.Check(history.Resolve(h), history.Clock{Real: true, Allowance: 2 * time.Second}, history.Tally{}) {
				assert.NotEmpty(t, v.Text)
				found = append(found, v.Property+" "+v.Package)
			}
			assert.ElementsMatch(t, fields(c.found), found)
		})
	}
}

// Each check is made to fail by one of the cases, so that none can be without effect.
func TestEveryPropertyIsSeenViolated(t *testing.T) {
	seen := map[string]bool{}
	for _, c := range cases {
		for _, v := range fields(c.found) {
			property, _, _ := strings.Cut(v, " ")
			seen[property] = true
		}
	}
	for _, property := range []string{
		"overlap", "token", "claim", "overstay", "lateness", "write", "sighting", "wait",
		"serializability", "stray", "doubled", "lost", "dirty", "order", "error", "observer",
		"crowd", "round", "visit",
	} {
		assert.True(t, seen[property], property)
	}
}

func TestLifeOf(t *testing.T) {
	for key, life := range map[string]history.Life{
		"line/a/1f":             {Name: "line/a"},
		"line/a/1f/77":          {Name: "line/a", Number: "77"},
		"line/a/~r/1f/77":       {Name: "line/a", Kind: "r", Number: "77"},
		"line/a/~p/1f":          {Name: "line/a", Kind: "p"},
		"meet/of-2/waiters/1f2": {Name: "meet/of-2", Number: "1f2"},
	} {
		assert.Equal(t, life, history.LifeOf(key), key)
	}
}

// decode reads a history as Encode writes it.
func decode(t *testing.T, text string) (h history.History) {
	t.Helper()
	dec := json.NewDecoder(strings.NewReader(text))
	dec.DisallowUnknownFields()
	for {
		var record history.Record
		err := dec.Decode(&record)
		if err == io.EOF {
			return h
		}
		require.NoError(t, err, "record %d", len(h)+1)
		h = append(h, record)
	}
}

func fields(list string) []string {
	if list == "" {
		return nil
	}
	return strings.Split(list, ", ")
}
