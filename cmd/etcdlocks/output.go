package main

import (
	"encoding/json"
	"fmt"
	"io"
	"regexp"
	"strconv"
	"strings"
	"text/tabwriter"
	"time"
	"unicode"
)

// emit prints the result with -json, and the text otherwise.
func emit[T snapshot | directory | eviction](c command, result T, text string) error {
	if c.asJSON {
		encoded, err := json.Marshal(result)
		if err != nil {
			return err
		}
		text = escapeControls(string(encoded)) + "\n"
	}
	_, err := io.WriteString(c.out, text)
	return err
}

// escapeControls escapes the characters that encoding/json passes through although terminals act on
// them: DEL, the C1 controls, and those that change the direction of text.
func escapeControls(compactJSON string) string {
	var out strings.Builder
	for _, r := range compactJSON {
		if unicode.In(r, unicode.Cc, unicode.Bidi_Control) {
			fmt.Fprintf(&out, `\u%04x`, r)
		} else {
			out.WriteRune(r)
		}
	}
	return out.String()
}

// printable quotes a text that would confuse a terminal, or that begins or ends with a space.
func printable(text string) string {
	if quoted := strconv.Quote(text); quoted != `"`+strings.TrimSpace(text)+`"` {
		return quoted
	}
	return text
}

// shellWord matches a text that needs no quotes in a shell. zsh expands a leading =.
var shellWord = regexp.MustCompile(`^[\pL\pN%+,./:@_-][\pL\pN%+,./:=@_-]*$`)

// typable quotes a text so that it can be pasted into bash or zsh as one argument.
func typable(text string) string {
	switch {
	case text == "":
		return `""`
	case shellWord.MatchString(text):
		return text
	case printable(text) == text:
		return "'" + strings.ReplaceAll(text, "'", `'\''`) + "'"
	}

	// Escapes of bytes work in any locale, and keep an interactive shell from expanding its history.
	var escaped strings.Builder
	for _, b := range []byte(text) {
		if b < ' ' || b > '~' || strings.ContainsRune(`!'\`, rune(b)) {
			fmt.Fprintf(&escaped, `\x%02x`, b)
		} else {
			escaped.WriteByte(b)
		}
	}
	return "$'" + escaped.String() + "'"
}

// abbreviate shortens application data. Names and identities are always printed in full.
func abbreviate(data string) string {
	if short := fmt.Sprintf("%.60s", data); short != data {
		return short + "…"
	}
	return data
}

func newTable(out io.Writer) *tabwriter.Writer { return tabwriter.NewWriter(out, 0, 0, 2, ' ', 0) }

func clock(t time.Time) string { return t.Format(time.TimeOnly) }
