//go:build peers

package bench

import (
	"context"
	"flag"
	"fmt"
	"io"
	"log"
	"math"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"testing"
	"time"

	"github.com/bsm/redislock"
	"github.com/go-redsync/redsync/v4"
	"github.com/go-redsync/redsync/v4/redis/goredis/v9"
	"github.com/go-zookeeper/zk"
	"github.com/redis/go-redis/v9"
	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency/internal/etcdtest"
)

var zooKeeperJar = flag.String("zookeeper", "/usr/share/java/zookeeper.jar", "class `path` of the ZooKeeper server")

// pollInterval is far below the defaults of the Redis libraries, which would mostly measure sleep.
const pollInterval = time.Millisecond

// BenchmarkPeers compares locks in etcd, ZooKeeper and Redis, on one server each, without fsync.
func BenchmarkPeers(b *testing.B) {
	c := startCluster(b, single)
	zooKeeper, redisAddr := zooKeeperLock(startZooKeeper(b)), startRedis(b)
	// Let the JVM compile the hot paths.
	repeat(b, 16, time.Duration(scaled(8000))*time.Millisecond, lockNewName(b, zooKeeper.connect(b, c)))

	lockers := andLocks(upstreamLock, zooKeeper, redisLock(redisAddr), redsyncLock(redisAddr))
	b.Run("workload=free", func(b *testing.B) {
		each(b, "rtt", nearAndFar, func(b *testing.B, rtt time.Duration) {
			freeLocks(b, c.withRTT(rtt), []int{1, 16, 256}, lockers)
		})
	})
	b.Run("workload=contended", func(b *testing.B) {
		each(b, "rtt", nearAndFar, func(b *testing.B, rtt time.Duration) {
			handOvers(b, c.withRTT(rtt), []int{2, 16}, lockers)
		})
	})
}

func zooKeeperLock(addr string) locker {
	return locker{"ZooKeeper", func(b *testing.B, c cluster) lockFunc {
		conn, _, err := zk.Connect([]string{c.route(b, addr)}, time.Minute, zk.WithLogger(log.New(io.Discard, "", 0)))
		require.NoError(b, err)
		b.Cleanup(conn.Close)
		return func(_ context.Context, name string, work func()) error {
			l := zk.NewLock(conn, "/"+name, zk.WorldACL(zk.PermAll))
			if err := l.Lock(); err != nil {
				return err
			}
			work()
			return l.Unlock()
		}
	}}
}

func redisLock(addr string) locker {
	return locker{"redislock", func(b *testing.B, c cluster) lockFunc {
		client := redislock.New(dialRedis(b, c.route(b, addr)))
		options := &redislock.Options{RetryStrategy: redislock.LinearBackoff(pollInterval)}
		return func(ctx context.Context, name string, work func()) error {
			l, err := client.Obtain(ctx, name, time.Minute, options)
			if err != nil {
				return err
			}
			work()
			return l.Release(ctx)
		}
	}}
}

func redsyncLock(addr string) locker {
	return locker{"redsync", func(b *testing.B, c cluster) lockFunc {
		client := redsync.New(goredis.NewPool(dialRedis(b, c.route(b, addr))))
		return func(ctx context.Context, name string, work func()) error {
			m := client.NewMutex(name,
				redsync.WithExpiry(time.Minute), redsync.WithTries(math.MaxInt), redsync.WithRetryDelay(pollInterval))
			if err := m.LockContext(ctx); err != nil {
				return err
			}
			work()
			_, err := m.UnlockContext(ctx)
			return err
		}
	}}
}

// dialRedis allows a connection per goroutine, because each carries one request at a time.
func dialRedis(b *testing.B, addr string) *redis.Client {
	client := redis.NewClient(&redis.Options{Addr: addr, PoolSize: 256})
	b.Cleanup(func() { client.Close() })
	return client
}

const zooKeeperConfig = `dataDir=%s
clientPortAddress=127.0.0.1
clientPort=%s
maxClientCnxns=0
forceSync=no
admin.enableServer=false
`

func startZooKeeper(b *testing.B) (addr string) {
	require.FileExists(b, filepath.SplitList(*zooKeeperJar)[0], "install Debian's zookeeper, or set -zookeeper")
	dir, port := b.TempDir(), freePort(b)
	config := filepath.Join(dir, "zoo.cfg")
	require.NoError(b, os.WriteFile(config, fmt.Appendf(nil, zooKeeperConfig, dir, port), 0o600))
	startProcess(b, "java", "-cp", *zooKeeperJar, "org.apache.zookeeper.server.ZooKeeperServerMain", config)
	return awaitServer(b, "zookeeper", port, "srvr")
}

func startRedis(b *testing.B) (addr string) {
	port := freePort(b)
	startProcess(b, "redis-server", "--bind", "127.0.0.1", "--port", port, "--save", "", "--dir", b.TempDir())
	return awaitServer(b, "redis", port, "INFO server\r\nQUIT\r\n")
}

func freePort(b *testing.B) string {
	l, err := net.Listen("tcp", "127.0.0.1:0")
	require.NoError(b, err)
	defer l.Close()
	return fmt.Sprint(l.Addr().(*net.TCPAddr).Port)
}

func startProcess(b *testing.B, name string, args ...string) {
	cmd := exec.CommandContext(b.Context(), name, args...)
	cmd.Stderr = os.Stderr
	etcdtest.DieWithParent(cmd)
	require.NoError(b, cmd.Start())
	b.Cleanup(func() { _ = cmd.Wait() }) // the context has killed it
}

// awaitServer sends the request until the response has a version, which it adds to the results.
func awaitServer(b *testing.B, name, port, request string) (addr string) {
	addr = "127.0.0.1:" + port
	var version [][]byte
	etcdtest.Eventually(b, func() bool {
		conn, err := net.Dial("tcp", addr)
		if err != nil {
			return false
		}
		defer conn.Close()
		// After any error, the version is missing.
		_ = conn.SetDeadline(time.Now().Add(time.Second))
		_, _ = io.WriteString(conn, request)
		response, _ := io.ReadAll(conn)
		version = regexp.MustCompile(`version: ?([0-9.]+)`).FindSubmatch(response)
		return version != nil
	}, "%s responds", name)
	fmt.Printf("%s: %s\n", name, version[1])
	return addr
}
