package loops

import (
	"fmt"
	"strings"
)

// table formats the figures of the cells, followed by the reasons for the exceptions.
func table(cells []cell) string {
	const row = "%-19s  %-25s  %15s  %15s  %s\n"
	var b strings.Builder
	b.WriteString("mean seconds without a leader, mean seconds with two, and runs without a successor\n")
	fmt.Fprintf(&b, row, "fault", "shape", "upstream", "here", "verdict")

	worse := 0
	for _, c := range cells {
		var upstream, here []outcome
		for _, p := range c.runs {
			upstream = append(upstream, p.upstream)
			here = append(here, p.here)
		}

		verdict := "ok"
		if c.worse() {
			worse++
			verdict = "worse"
			if c.excused() {
				verdict = "worse, excused"
			}
		}
		fmt.Fprintf(&b, row, c.fault.name, c.shape.name, summary(upstream), summary(here), verdict)
	}
	fmt.Fprintf(&b, "%d of %d cells are worse than with upstream.", worse, len(cells))

	for _, s := range shapes {
		if s.incurable != "" {
			fmt.Fprintf(&b, "\n%s: %s", s.name, s.incurable)
		}
	}
	return b.String()
}

func summary(outcomes []outcome) string {
	var noLeader, twoLeaders float64
	stranded := 0
	for _, o := range outcomes {
		noLeader += o.noLeader.Seconds()
		twoLeaders += o.twoLeaders.Seconds()
		if o.stranded {
			stranded++
		}
	}

	n := float64(len(outcomes))
	return fmt.Sprintf("%5.1f %5.1f %3d", noLeader/n, twoLeaders/n, stranded)
}
