package virtual

import (
	"context"
	"os"
	"path/filepath"
	"testing/synctest"

	"go.etcd.io/etcd/api/v3/etcdserverpb"
	"go.etcd.io/etcd/server/v3/etcdserver"
	"go.etcd.io/etcd/server/v3/lease"
)

// BackUp copies the data of the server, which goes on running. It replaces an earlier backup, and
// takes no virtual time.
func (s *Server) BackUp() error {
	synctest.Wait() // so that nothing writes to the files
	return replaceDir(filepath.Join(s.dir, "backup"), filepath.Join(s.dir, "data"))
}

// Restore starts a stopped server on its backup, and returns the revision that the first client sees.
//
// If that of the backup is below bumpTo, it is raised to that and compacted, as etcdutl does with
// --bump-revision and --mark-compacted. Each revision costs a write.
func (s *Server) Restore(bumpTo int64) (rev int64, err error) {
	if err := replaceDir(filepath.Join(s.dir, "data"), filepath.Join(s.dir, "backup")); err != nil {
		return 0, err
	}
	etcd, err := s.boot()
	if err != nil {
		return 0, err
	}
	defer s.open(etcd)
	if etcd.KV().Rev() < bumpTo {
		err = bump(etcd, bumpTo)
	}
	return etcd.KV().Rev(), err
}

func bump(etcd *etcdserver.EtcdServer, rev int64) error {
	kv, key := etcd.KV(), []byte("virtual/bump")
	for kv.Put(key, nil, lease.NoLease) < rev-1 {
	}
	_, rev = kv.DeleteRange(key, nil)
	kv.Commit() // these writes are not in Raft's log
	_, err := etcd.Compact(context.Background(), &etcdserverpb.CompactionRequest{Revision: rev})
	return err
}

func replaceDir(to, from string) error {
	if err := os.RemoveAll(to); err != nil {
		return err
	}
	return os.CopyFS(to, os.DirFS(from))
}
