package history

// Cases counts what the checks of a property have looked at, such as calls, holds or keys.
type Cases struct {
	Judged  int // would have been reported if they had broken the promise
	Excused int // were not judged, or only in part, because the promise did not apply or the record can't tell
}

// A Tally has the cases of each property. It shows how much a run without violations is worth.
type Tally map[string]Cases

// Judge counts a case that is judged.
func (t Tally) Judge(property string) { t.Add(property, Cases{Judged: 1}) }

// Excuse counts a case that is excused.
func (t Tally) Excuse(property string) { t.Add(property, Cases{Excused: 1}) }

// JudgeIf counts a case, which is either judged or excused.
func (t Tally) JudgeIf(property string, judged bool) {
	if judged {
		t.Judge(property)
	} else {
		t.Excuse(property)
	}
}

// Add counts several cases.
func (t Tally) Add(property string, c Cases) {
	sum := t[property]
	t[property] = Cases{sum.Judged + c.Judged, sum.Excused + c.Excused}
}

// Merge adds all cases of another tally.
func (t Tally) Merge(other Tally) {
	for property, c := range other {
		t.Add(property, c)
	}
}

// countHolds counts each hold as a case of a property that is checked with [History.Holds]. A hold that a [Loss] has cut
// short is excused.
func (t Tally) countHolds(property string, h History) {
	losses := lossesOf(h)
	for _, hold := range all(h, func(r Record) *Hold { return r.Hold }) {
		end := losses.cap(hold.End, Ticket{hold.Name, hold.Token}, hold.Lease)
		t.JudgeIf(property, end == hold.End)
	}
}
