package errs

import "strings"

// Reword returns an error that matches what err matches, but has the given text.
func Reword(err error, text string) error { return &reworded{text, err} }

// Inner returns err without the package's name at the start of its text, for use within a text that has the name
// already. It returns nil for nil.
func Inner(err error) error {
	if err == nil {
		return nil
	}
	if text, found := strings.CutPrefix(err.Error(), "concurrency: "); found {
		return Reword(err, text)
	}
	return err
}

type reworded struct {
	text string
	err  error
}

func (e *reworded) Error() string { return e.text }

func (e *reworded) Unwrap() error { return e.err }
