package workload

// Judged counts a case of a property that a check has judged, whether or not it is a violation. The report has the
// cases that were counted before [Run.Judge].
func (r *Run) Judged(property string) { r.judgedIf(property, true) }

// Excused counts a case of a property that a check has let pass without judging it.
func (r *Run) Excused(property string) { r.judgedIf(property, false) }

// judgedIf counts a case, which is either judged or excused.
func (r *Run) judgedIf(property string, judged bool) {
	r.mu.Lock()
	defer r.mu.Unlock()
	r.tally.JudgeIf(property, judged)
}

// expect judges a case, which is a violation unless the promise was kept.
func (n *Node) expect(property string, kept bool, format string, args ...any) {
	n.Judged(property)
	if !kept {
		n.violate(property, format, args...)
	}
}
