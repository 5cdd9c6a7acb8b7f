package errs

import (
	"fmt"
	"strconv"
	"strings"

	"google.golang.org/grpc/codes"
	"google.golang.org/grpc/status"
)

// Reword returns an error that matches what err matches, but has the given text.
func Reword(err error, text string) error { return &reworded{text, err} }

// Inner returns err for use within the text of another error: on [OneLine], and without the package's name at the
// start. It returns nil for nil. It leaves the call of Error to fmt, because an error of the program may be a nil pointer.
func Inner(err error) error {
	if err == nil {
		return nil
	}
	if text := strings.TrimPrefix(OneLine(fmt.Sprint(err)), "concurrency: "); text != fmt.Sprint(err) {
		return Reword(err, text)
	}
	return err
}

// OneLine joins the lines of a text from outside, and escapes its other control characters, but not its quotes.
func OneLine(text string) string {
	quoted := strconv.QuoteToGraphic(strings.ReplaceAll(text, "\n", "; "))
	return strings.NewReplacer(`\"`, `"`, `\\`, `\`).Replace(quoted[1 : len(quoted)-1])
}

// Code returns the code of a gRPC error, or codes.Unknown. Unlike [status.Code], it doesn't call err.Error.
func Code(err error) codes.Code { return status.Code(Reword(err, "")) }

type reworded struct {
	text string
	err  error
}

func (e *reworded) Error() string { return e.text }

func (e *reworded) Unwrap() error { return e.err }
