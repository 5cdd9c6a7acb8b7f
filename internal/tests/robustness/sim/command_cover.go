package sim

import (
	"fmt"
	"io"
	"os/exec"
	"path/filepath"
	"strings"
)

// coverage measures which statements of the library the worlds reach.
type coverage struct {
	packages []string // that a program gets when it imports the root package and failover
	counts   string   // the folder in which each process leaves its counts
}

// newCoverage returns a coverage that keeps its files in dir.
func newCoverage(dir string) (*coverage, error) {
	const root = "example.com/etcd/concurrency"
	list, err := goOutput("list", "-deps", "-f", "{{if and .Module .Module.Main}}{{.ImportPath}}{{end}}", root, root+"/failover")
	if err != nil {
		return nil, err
	}
	return &coverage{packages: strings.Fields(list), counts: filepath.Join(dir, "coverage")}, nil
}

// report prints the coverage of each package. It also leaves a profile in the folder of the evidence, unless that is "".
func (c *coverage) report(out io.Writer, evidence string) error {
	percentages, err := goOutput("tool", "covdata", "percent", "-i", c.counts)
	if err != nil {
		return err
	}
	fmt.Fprintf(out, "\n%s", percentages)
	if evidence == "" {
		return nil
	}

	profile := filepath.Join(evidence, "cover.out")
	if _, err := goOutput("tool", "covdata", "textfmt", "-i", c.counts, "-o", profile); err != nil {
		return err
	}
	fmt.Fprintf(out, "For each function: go tool cover -func %s\n", profile)
	return nil
}

// goOutput runs the go command, and returns its standard output.
func goOutput(args ...string) (string, error) {
	var complaints strings.Builder
	cmd := exec.Command("go", args...)
	cmd.Stderr = &complaints

	out, err := cmd.Output()
	if err != nil {
		return "", fmt.Errorf("%v: %w\n%s", cmd, err, &complaints)
	}
	return string(out), nil
}
