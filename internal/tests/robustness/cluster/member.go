package cluster

import (
	"context"
	"fmt"
	"path/filepath"
	"strings"
	"time"

	"go.etcd.io/etcd/api/v3/v3rpc/rpctypes"
	"go.etcd.io/etcd/client/pkg/v3/tlsutil"
	"go.etcd.io/etcd/server/v3/embed"
	"go.uber.org/zap"
	"go.uber.org/zap/zapcore"
	"google.golang.org/grpc"
)

// configure is called before each start of a member.
func (c *Cluster) configure(i int, cfg *embed.Config) {
	logging := zap.NewProductionConfig()
	logging.OutputPaths = []string{filepath.Join(c.Dir, fmt.Sprintf("member-%d.log", i))}
	logging.ErrorOutputPaths, logging.Sampling = logging.OutputPaths, nil
	logging.EncoderConfig.EncodeTime = func(t time.Time, to zapcore.PrimitiveArrayEncoder) {
		to.AppendFloat64(t.Sub(c.traffic.began).Seconds())
	}
	if logger, err := logging.Build(zap.Hooks(slowPublishing)); err == nil {
		cfg.ZapLoggerBuilder = embed.NewZapLoggerBuilder(logger)
	}

	// A member that is cut off says hello dozens of times a second, and with TLS 1.3 it would make new keys each time.
	cfg.TlsMaxVersion = string(tlsutil.TLSVersion12)

	// A request that reads a store after it was closed panics, and here that would end the other members too.
	cfg.GRPCAdditionalServerOptions = []grpc.ServerOption{grpc.WaitForHandlers(true), grpc.ChainUnaryInterceptor(c.refuseIfRemoved(i))}

	c.configureTokens(cfg)
	if c.virtual() {
		// Waiting costs nothing there, so elections take as long as in production.
		defaults := embed.NewConfig()
		cfg.TickMs, cfg.ElectionMs = defaults.TickMs, defaults.ElectionMs
	}
}

// slowPublishing is a hook of a member's log. A member that starts on a long log repeats its first proposal without a pause
// until the log is applied. In virtual time, nobody else would ever run.
func slowPublishing(e zapcore.Entry) error {
	if strings.HasPrefix(e.Message, "failed to publish local member") {
		time.Sleep(time.Millisecond)
	}
	return nil
}

// refuseIfRemoved keeps requests from a member that has stopped itself because it was removed. Its process would have exited.
func (c *Cluster) refuseIfRemoved(m int) grpc.UnaryServerInterceptor {
	return func(ctx context.Context, req any, _ *grpc.UnaryServerInfo, handle grpc.UnaryHandler) (any, error) {
		select {
		case <-c.stopping(m):
			return nil, rpctypes.ErrGRPCStopped
		default:
			return handle(ctx, req)
		}
	}
}

// stopping returns a channel that is closed when a member begins to stop, or nil if it doesn't run.
func (c *Cluster) stopping(m int) <-chan struct{} {
	if !c.started.Load() {
		return nil
	}
	if server := c.etcd.Running(m); server != nil {
		return server.StoppingNotify()
	}
	return nil
}
