package api_test

import (
	"context"
	"encoding/json"
	"io"
	"os"
	"os/exec"
	"strconv"
	"testing"

	"github.com/stretchr/testify/require"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
	"example.com/etcd/concurrency/internal/etcdtest"
	"example.com/etcd/concurrency/internal/etcdtest/testsize"
)

func TestGuard_FormerOwnerCannotCommit(t *testing.T) {
	t.Parallel()
	eachLock(t, allKinds, func(t *testing.T, l *lockTest, h holder) {
		ctx, key := t.Context(), l.name+"-data"
		put := func(value string, guard clientv3.Cmp) error { return guardedPut(ctx, l.client, key, value, guard) }
		require.NoError(t, h.take(ctx))
		stale := h.owns()
		require.NoError(t, put("first", stale))
		l.delete(t, h.Key())
		require.Equal(t, concurrency.ErrGuardFailed, put("while nobody holds", h.owns()))

		rival := l.held(t)
		require.NoError(t, put("second", rival.IsOwner()))
		require.Equal(t, concurrency.ErrGuardFailed, put("while another holds", h.owns()))
		require.NoError(t, rival.Unlock(ctx))

		l.releaseLost(t, h)
		require.NoError(t, h.take(ctx))
		require.NoError(t, put("third", h.owns()))
		require.Equal(t, concurrency.ErrGuardFailed, put("with an earlier ticket", stale))
		require.Equal(t, "third", string(etcdtest.Keys(t, l.outside, key)[0].Value))
	})
}

// The child process of TestGuard_PausedProcess: its task, from the environment, and its report.
const childEnv = "LOSS_CHILD"

type childTask struct {
	Kind, Name, Key string
	Endpoints       []string
}

type childReport struct {
	Rev    int64
	Cause  string // of the end of Ctx; "" while it lives
	Commit string // the error of a guarded transaction
}

var kinds = map[string]func(*concurrency.Session, string) holder{"lock": lockOf, "leadership": leadershipOf}

// guardedPut writes a key while the guard holds.
func guardedPut(ctx context.Context, c *clientv3.Client, key, value string, guard clientv3.Cmp) error {
	_, err := concurrency.NewSTM(c, func(stm concurrency.STM) error {
		stm.Put(key, value)
		return nil
	}, concurrency.WithGuard(guard), concurrency.WithAbortContext(ctx))
	return err
}

// A process is stopped past the TTL of what it holds, as a hypervisor, a debugger or a
// laptop's lid may do it. The process can't notice that in time. So the
// write that it was about to make must fail.
func TestGuard_PausedProcess(t *testing.T) {
	testsize.Large(t)
	t.Parallel()
	for name, kind := range kinds {
		t.Run(name, func(t *testing.T) {
			t.Parallel()
			c := client(t)
			task := childTask{Kind: name, Name: prefix(t), Endpoints: server(t).Endpoints()}
			task.Key = task.Name + "-data"
			rival := kind(session(t, c), task.Name)
			p := startChild(t, task)
			first := p.report(t)
			call := etcdtest.Go(func() error { return rival.take(t.Context()) })
			etcdtest.WaitKeys(t, c, task.Name+"/", 2)
			require.NoError(t, etcdtest.Suspend(p.cmd.Process))
			require.NoError(t, call.Wait(t), "its lease expires")
			require.Greater(t, rival.Rev(), first.Rev)
			require.NoError(t, guardedPut(t.Context(), c, task.Key, "the rival's", rival.owns()))
			require.NoError(t, etcdtest.Resume(p.cmd.Process))
			p.goOn(t)
			then := p.report(t)
			require.Equal(t, concurrency.ErrDeadline.Error(), then.Cause)
			require.Equal(t, concurrency.ErrGuardFailed.Error(), then.Commit)
			require.Equal(t, "the rival's", string(etcdtest.Keys(t, c, task.Key)[0].Value))
			require.NoError(t, p.cmd.Wait())
			require.NoError(t, rival.Ctx().Err(), "the child has closed its session")
		})
	}
}

// TestPausedChild is what the child runs; it does nothing in any other process.
func TestPausedChild(t *testing.T) {
	env, told := os.LookupEnv(childEnv)
	if !told {
		return
	}
	var task childTask
	require.NoError(t, json.Unmarshal([]byte(env), &task))
	out := json.NewEncoder(os.Stdout)
	c := etcdtest.Dial(t, task.Endpoints...)
	h := kinds[task.Kind](session(t, c, concurrency.WithTTL(shortTTL)), task.Name)
	require.NoError(t, h.take(t.Context()))
	ctx, guard := h.Ctx(), h.owns()
	require.NoError(t, guardedPut(t.Context(), c, task.Key, "the child's", guard))
	require.NoError(t, out.Encode(childReport{Rev: h.Rev()}))

	_, err := os.Stdin.Read(make([]byte, 1)) // here it is stopped
	require.NoError(t, err)
	// A step of its work, then the look: a timer that is due has run when an answer has
	// come. The instruction after the pause could come before any timer.
	_, err = c.Get(t.Context(), task.Key)
	require.NoError(t, err)
	report := childReport{Rev: h.Rev()}
	if ctx.Err() != nil {
		report.Cause = context.Cause(ctx).Error()
	}
	if err := guardedPut(t.Context(), c, task.Key, "late", guard); err != nil {
		report.Commit = err.Error()
	}
	require.NoError(t, out.Encode(report))
}

// paused is the child as its parent sees it.
type paused struct {
	cmd  *exec.Cmd
	in   io.Writer
	out  io.Reader
	json *json.Decoder
}

func startChild(tb testing.TB, task childTask) *paused {
	tb.Helper()
	env, err := json.Marshal(task)
	require.NoError(tb, err)
	self, err := os.Executable()
	require.NoError(tb, err)
	cmd := exec.CommandContext(tb.Context(), self, "-test.run=^TestPausedChild$", "-test.timeout=60s")
	etcdtest.DieWithParent(cmd)
	cmd.Env = append(os.Environ(), childEnv+"="+string(env))
	cmd.Stderr = os.Stderr
	in, err := cmd.StdinPipe()
	require.NoError(tb, err)
	out, err := cmd.StdoutPipe()
	require.NoError(tb, err)
	require.NoError(tb, cmd.Start())
	tb.Cleanup(func() { _ = cmd.Wait() }) // the end of the context has killed it, stopped or not
	return &paused{cmd, in, out, json.NewDecoder(out)}
}

// goOn lets a child that runs again go on.
func (p *paused) goOn(tb testing.TB) {
	tb.Helper()
	_, err := io.WriteString(p.in, "\n")
	require.NoError(tb, err)
}

// report is the next that the child says.
func (p *paused) report(tb testing.TB) (r childReport) {
	tb.Helper()
	if err := p.json.Decode(&r); err != nil {
		rest, _ := io.ReadAll(io.MultiReader(p.json.Buffered(), p.out))
		require.FailNow(tb, "the child did not report: "+strconv.Quote(string(rest)), "%v", err)
	}
	return r
}
