package main

import (
	"fmt"
	"math"
	"testing"

	"github.com/stretchr/testify/require"
	pb "go.etcd.io/etcd/api/v3/etcdserverpb"
	clientv3 "go.etcd.io/etcd/client/v3"

	"example.com/etcd/concurrency"
)

func TestLookUp(t *testing.T) {
	s := openSession(t, cluster(t))
	putKeys(t, s, "locks/report/LEASE", "locks/index/~r/LEASE/7", "ids/00000000000000aa/LEASE/7", "slash//LEASE", "gate")
	lease := leaseID(s.Lease())
	for arg, want := range map[string]string{
		"locks/report/":                  `but locks/report is.\nlocks/report at .*owns`,
		"locks/report//":                 `but locks/report is.\nlocks/report at .*owns`,
		"locks/":                         `locks below it are.*locks/index .*locks/report `,
		"locks":                          `use -prefix locks/`,
		"slash/":                         `^slash/ at .*owns`,
		"locks/report/" + lease:          `is the key with token \d+ of the lock locks/report.*owns`,
		"locks/index/~r/" + lease + "/7": `of the lock locks/index\..*owns +reader`,
		"locks/report/694d7a3c5e1f0b02":  `deleted key of the lock locks/report.*owns`,
		"locks/report/694d7a3c5e1f0b02/5e1f0b02694d7a3c": `deleted key of the lock locks/report.*owns`,
		"ids/00000000000000aa/694d7a3c5e1f0b02":          `deleted key of the lock ids/00000000000000aa.*owns`,
		"ids/00000000000000bb":                           `^\S+ at revision \d+ is free`,
		"locks/rep":                                      `^\S+ at revision \d+ is free`,
		"free/":                                          `^free/ at revision \d+ is free`,
		"gate":                                           `may be a Barrier`,
	} {
		require.Regexp(t, "(?s)"+want, mustRun(t, arg), arg)
	}
}

func TestLookUp_NegativeLease(t *testing.T) {
	c := cluster(t)
	_, err := clientv3.RetryLeaseClient(c).LeaseGrant(t.Context(), &pb.LeaseGrantRequest{ID: math.MinInt64, TTL: 60})
	require.NoError(t, err)
	key := hold(t, openSession(t, c, concurrency.WithLease(math.MinInt64)), "report").Key()
	require.Regexp(t, `owns +exclusive +\d+ +-8000000000000000 +\d+s of 60s`, mustRun(t, "report"))
	require.Regexp(t, `"lease": ?"-8000000000000000"`, mustRun(t, "-json", "report"))
	require.Contains(t, mustRun(t, key), "of the lock report.")
	require.Contains(t, mustRun(t, "report/-3b1d5c7e9a204f68"), "deleted key of the lock report.")
}

func TestLookUp_KeyBehindManyOthers(t *testing.T) {
	s := openSession(t, cluster(t))
	putKeys(t, s, "jobs/LEASE")
	for i := range 40 {
		putKeys(t, s, fmt.Sprint("jobs/+", i))
	}
	require.Contains(t, mustRun(t, "jobs/"+leaseID(s.Lease())), "of the lock jobs.")
}

func TestLookUp_DataBelowALeaseID(t *testing.T) {
	s := openSession(t, cluster(t))
	putKeys(t, s, "service/LEASE/config/address")
	require.Contains(t, mustRun(t, "service/"+leaseID(s.Lease())+"/config/address"), "belongs to no lock")
}
