package sim

import (
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
)

func TestCommandRefuses(t *testing.T) {
	for flags, complaint := range map[string]string{
		"-hours many":                 `HOURS is "many"`,
		"-hours -1":                   `HOURS is "-1"`,
		"-hours 0":                    `HOURS is "0"`,
		"-hours NaN":                  `HOURS is "NaN"`,
		"-seed x7":                    `SEED is "x7"`,
		"-seed -7":                    `SEED is "-7"`,
		"-upstream yes":               `UPSTREAM is "yes"`,
		"-upstream 1 -world contexts": "upstream's package can't play",
		"-world sea":                  `no world is named "sea"`,
		"-hours Inf":                  `HOURS is "Inf"`,
		"-replay 0":                   `SEEDS is "0"`,
		"-processes all":              `PROCESSES is "all"`,
		"-cover yes":                  `COVER is "yes"`,
		"-cover 1 -player .":          "excludes -player",
		"-player .":                   "there is no player in",
		"-env MUTANT":                 "NAME=value is needed",
		"more":                        `"more" is no flag`,
	} {
		var out, errs strings.Builder
		assert.Equal(t, 2, Command(strings.Fields(flags), &out, &errs), flags)
		assert.Contains(t, errs.String(), complaint)
		assert.Empty(t, out.String())
	}
}
