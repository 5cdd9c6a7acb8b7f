//go:build check

package main

import (
	"cmp"
	"database/sql"
	"os"
	"os/exec"
	"os/user"
	"path/filepath"
	"strconv"
	"syscall"
	"testing"
	"time"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"

	"example.com/etcd/concurrency/internal/etcdtest"
)

// startPostgres starts an empty server, which is removed at the end of the test. It asks for no password, and so
// listens only on a socket in its own folder.
func startPostgres(t *testing.T) (db *sql.DB, url string) {
	programs := findPostgres(t)

	// TMPDIR may be too long for the path of a socket, or closed to the server's user.
	dir, err := os.MkdirTemp("/tmp", "postgres-")
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, os.RemoveAll(dir)) })

	var owner *syscall.Credential
	if os.Geteuid() == 0 { // PostgreSQL refuses to run as root
		owner = nobody(t)
		require.NoError(t, os.Chown(dir, int(owner.Uid), int(owner.Gid)))
	}
	command := func(name string, args ...string) *exec.Cmd {
		cmd := exec.Command(filepath.Join(programs, name), args...)
		cmd.Dir, cmd.Env, cmd.Stderr = dir, []string{"PGDATA=data", "LC_ALL=C"}, t.Output()
		etcdtest.DieWithParent(cmd)
		cmd.SysProcAttr = cmp.Or(cmd.SysProcAttr, new(syscall.SysProcAttr))
		cmd.SysProcAttr.Credential = owner
		return cmd
	}

	require.NoError(t, command("initdb", "--username=bank", "--auth=trust", "--encoding=UTF8", "--no-sync").Run())
	server := command("postgres", "--listen_addresses=", "--unix_socket_directories="+dir, "--fsync=off")
	require.NoError(t, server.Start())
	t.Cleanup(func() {
		assert.NoError(t, server.Process.Signal(os.Interrupt))
		assert.NoError(t, server.Wait())
	})

	url = "postgres://bank@/postgres?port=5432&host=" + dir
	db, err = sql.Open("pgx", url)
	require.NoError(t, err)
	t.Cleanup(func() { assert.NoError(t, db.Close()) })
	require.Eventually(t, func() bool { return db.PingContext(t.Context()) == nil }, time.Minute, 20*time.Millisecond)
	return db, url
}

// findPostgres returns the folder of the server's programs, which Debian doesn't put on PATH.
func findPostgres(t *testing.T) string {
	debian, err := filepath.Glob("/usr/lib/postgresql/*/bin/postgres")
	require.NoError(t, err)
	if len(debian) > 0 {
		return filepath.Dir(debian[len(debian)-1])
	}

	path, err := exec.LookPath("postgres")
	if err != nil {
		t.Fatal("PostgreSQL's server is missing: run 'sudo apt-get install postgresql', or put postgres and initdb on PATH")
	}
	return filepath.Dir(path)
}

func nobody(t *testing.T) *syscall.Credential {
	u, err := user.Lookup("nobody")
	require.NoError(t, err)
	uid, err := strconv.Atoi(u.Uid)
	require.NoError(t, err)
	gid, err := strconv.Atoi(u.Gid)
	require.NoError(t, err)
	return &syscall.Credential{Uid: uint32(uid), Gid: uint32(gid)}
}

// startBank is [startPostgres] with the table of the accounts.
func startBank(t *testing.T) (db *sql.DB, url string) {
	db, url = startPostgres(t)
	_, err := db.ExecContext(t.Context(), createTable)
	require.NoError(t, err)
	return db, url
}

// openAccounts creates accounts with the same balance.
func openAccounts(t *testing.T, db *sql.DB, balance int, ids ...string) {
	for _, id := range ids {
		_, err := db.ExecContext(t.Context(), "INSERT INTO accounts VALUES ($1, 0, $2)", id, balance)
		require.NoError(t, err)
	}
}

func balances(t *testing.T, db *sql.DB, ids ...string) []int {
	all := make([]int, len(ids))
	for i, id := range ids {
		require.NoError(t, db.QueryRowContext(t.Context(), "SELECT balance FROM accounts WHERE id = $1", id).Scan(&all[i]))
	}
	return all
}
