// Package errs joins and rewords errors in the way that callers of the library expect.
package errs

import (
	"errors"
	"fmt"
	"slices"
	"strings"
)

// Join returns an error that matches all errs and has their texts in one line. Errors that
// another one includes are left out. A single error is returned as it is, because programs compare
// it with ==.
func Join(errs ...error) error {
	var all []error
	for _, err := range errs {
		if err != nil && !errors.Is(errors.Join(all...), err) {
			all = slices.DeleteFunc(all, func(other error) bool { return errors.Is(err, other) })
			all = append(all, err)
		}
	}
	switch len(all) {
	case 0:
		return nil
	case 1:
		return all[0]
	}
	return &joined{all}
}

// joined is used by pointer, so that it can be compared.
type joined struct{ errs []error }

func (e *joined) Error() string {
	var texts []string
	for _, err := range e.errs {
		texts = append(texts, OneLine(fmt.Sprint(err)))
	}
	return strings.Join(texts, "; ")
}

func (e *joined) Unwrap() []error { return e.errs }
