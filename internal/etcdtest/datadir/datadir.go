// Package datadir prepares the data directory of an etcd server for a restart in the same process.
package datadir

import (
	"errors"
	"os"
	"path/filepath"
)

// Unlock replaces the write-ahead log in a data directory with a copy, which nobody has locked. A command that another test is
// starting shares the locks on the old files until it has called exec, and etcd takes a locked file for a fatal error.
func Unlock(dir string) error {
	log := filepath.Join(dir, "member", "wal")
	former := log + ".former"
	switch err := os.Rename(log, former); {
	case errors.Is(err, os.ErrNotExist): // the first start
		return nil
	case err != nil:
		return err
	}
	return errors.Join(os.CopyFS(log, os.DirFS(former)), os.RemoveAll(former))
}
