package main

import (
	"context"
	"fmt"
	"os"

	"golang.org/x/term"
)

// askPassword asks for the password of a user on the terminal, as etcdctl does.
func askPassword(ctx context.Context, user string) (string, error) {
	missing := usageError{fmt.Errorf("the password of user %s is missing; use -password or $ETCDCTL_PASSWORD", user)}
	terminal := int(os.Stdin.Fd())
	before, err := term.GetState(terminal)
	if err != nil {
		return "", missing // no terminal
	}
	fmt.Fprint(os.Stderr, "Password: ")
	defer fmt.Fprintln(os.Stderr)
	typed := make(chan []byte, 1)
	go func() {
		password, _ := term.ReadPassword(terminal) // empty after an error
		typed <- password
	}()
	select {
	case password := <-typed:
		if len(password) == 0 {
			return "", missing
		}
		return string(password), nil
	case <-ctx.Done():
		_ = term.Restore(terminal, before) // turns the echo back on
		return "", ctx.Err()
	}
}
