package history

import (
	"cmp"
	"fmt"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"
)

// Line is a line of an excerpt.
type Line struct {
	At   time.Duration
	Text string
}

// Around formats the last lines up to a moment, at most n, and a quarter as many after it. It sorts the lines.
func Around(title string, lines []Line, at time.Duration, n int) string {
	if len(lines) == 0 {
		return ""
	}
	slices.SortStableFunc(lines, func(a, b Line) int { return cmp.Compare(a.At, b.At) })
	after := slices.IndexFunc(lines, func(l Line) bool { return l.At > at })
	if after < 0 {
		after = len(lines)
	}
	var out strings.Builder
	fmt.Fprintf(&out, "  %s:\n", title)
	shown := slices.Concat(lines[max(after-n, 0):after], []Line{{at, "<<< the violation"}}, lines[after:min(after+n/4, len(lines))])
	for _, l := range shown {
		fmt.Fprintf(&out, "  %13.6f %.240s\n", l.At.Seconds(), l.Text)
	}
	return out.String()
}

// How the texts of violations mention things.
var (
	mentionsName   = regexp.MustCompile(`"([^"]+)"`)
	mentionsClient = regexp.MustCompile(`client[ -](\d+)`)
	mentionsToken  = regexp.MustCompile(`token (\d+)`)
)

func mentioned(pattern *regexp.Regexp, text string) (found []string) {
	for _, match := range pattern.FindAllStringSubmatch(text, -1) {
		found = append(found, match[1])
	}
	return found
}

// Clients returns the numbers of the clients that the text of a violation mentions.
func Clients(text string) []string { return mentioned(mentionsClient, text) }

// event is something that a record shows.
type event struct {
	Line
	name   string
	client string // "": none
	lease  int64
}

// Excerpt describes what happened around a violation, given its time and text: to the names that it mentions, or else to its
// clients, or else to anybody. The keys of its tokens have a section of their own, because they may be much older.
func (h History) Excerpt(at time.Duration, text string) string {
	names, clients, tokens := mentioned(mentionsName, text), Clients(text), mentioned(mentionsToken, text)
	var events []event
	var faults []Line
	keys := map[position]bool{}
	for _, r := range h {
		events = append(events, r.events()...)
		if f := r.Fault; f != nil {
			faults = append(faults, Line{f.From, fmt.Sprintf("%s: %s, for %v %s", f.What, f.On, f.To-f.From, f.Error)})
		}
		if l := r.Life; l != nil && slices.Contains(names, l.Name) && slices.Contains(tokens, strconv.FormatInt(l.Token, 10)) {
			keys[position{l.Name, l.Lease}] = true
		}
	}
	where := func(is func(e event) bool) (lines []Line) {
		for _, e := range events {
			if is(e) {
				lines = append(lines, e.Line)
			}
		}
		return lines
	}
	near := where(func(e event) bool {
		outer, _, _ := strings.Cut(e.name, Nested)
		return slices.Contains(names, e.name) || slices.Contains(names, outer)
	})
	if near == nil {
		near = where(func(e event) bool { return clients == nil || slices.Contains(clients, e.client) })
	}
	return Around("faults", faults, at, 12) + Around("operations and keys", near, at, 40) +
		Around("the sessions of its tokens", where(func(e event) bool { return keys[position{e.name, e.lease}] }), at, 16)
}

func (r Record) events() (found []event) {
	var about event
	add := func(at time.Duration, text string) {
		about.Line = Line{at, strings.TrimSpace(text)}
		found = append(found, about)
	}
	by := func(w Who, name string, lease int64) string {
		about = event{name: name, client: strconv.Itoa(w.Client), lease: lease}
		if lease != 0 {
			return fmt.Sprintf("%v, lease %x:", w, lease)
		}
		return w.String() + ":"
	}
	switch {
	case r.Call != nil && r.Call.Op != Beside:
		c := r.Call
		what := fmt.Sprintf("%s %s %q", by(c.Who, c.Name, c.Lease), c.Op, c.Name)
		add(c.Call, what+" begins")
		add(c.Return, fmt.Sprintf("%s returns after %v %s", what, c.Return-c.Call, c.Error))
	case r.Hold != nil:
		h := r.Hold
		who := by(h.Who, h.Name, h.Lease)
		add(h.Start, fmt.Sprintf("%s holds %q with %s", who, h.Name, h.token()))
		add(h.End, fmt.Sprintf("%s stops holding %q with %s", who, h.Name, h.token()))
	case r.Life != nil:
		l := r.Life
		about = event{name: l.Name, lease: l.Lease}
		key := fmt.Sprintf("the key in %q with token %d, lease %x,", l.Name, l.Token, l.Lease)
		add(l.Created, key+" is created")
		if l.Deleted != 0 {
			add(l.Gone, fmt.Sprintf("%s is deleted at revision %d", key, l.Deleted))
		}
	case r.Write != nil:
		w := r.Write
		add(w.At, fmt.Sprintf("%s writes under token %d of %q at revision %d", by(w.Who, w.Name, 0), w.Token, w.Name, w.Rev))
	case r.Sighting != nil:
		s := r.Sighting
		add(s.At, fmt.Sprintf("%s sees token %d lead %q at revisions %d to %d", by(s.Who, s.Name, 0), s.Token, s.Name, s.From, s.To))
	case r.Txn != nil:
		add(r.Txn.Return, by(r.Txn.Who, "", 0)+" "+describe(*r.Txn))
	}
	return found
}
