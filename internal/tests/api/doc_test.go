package api_test

import (
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/stretchr/testify/assert"
	"github.com/stretchr/testify/require"
)

// TestAreas compares the files with the table in doc.go, so that no test is out of the reach of make area.
func TestAreas(t *testing.T) {
	t.Parallel()
	areas := documentedAreas(t)
	files, err := filepath.Glob("*_test.go")
	require.NoError(t, err)

	tested := map[string]bool{}
	for _, file := range files {
		if file == "doc_test.go" || file == "main_test.go" {
			continue
		}
		area, _, _ := strings.Cut(file, "_")
		switch {
		case area == "fixture":
			assert.False(t, declaresTests(t, file), "%s has tests; move them to an area", file)
		case !slices.Contains(areas, area):
			t.Errorf("%s belongs to no area; name it AREA_topic_test.go, or add an area to doc.go", file)
		case declaresTests(t, file):
			tested[area] = true
		}
	}

	for _, area := range areas {
		assert.True(t, tested[area], "the area %s of doc.go has no tests", area)
	}
}

func documentedAreas(t *testing.T) (areas []string) {
	doc, err := os.ReadFile("doc.go")
	require.NoError(t, err)
	_, table, found := strings.Cut(string(doc), "//\tAREA ")
	require.True(t, found, "doc.go has no table of areas")
	for _, row := range regexp.MustCompile(`//\t(\S+)`).FindAllStringSubmatch(table, -1) {
		areas = append(areas, row[1])
	}
	return areas
}

func declaresTests(t *testing.T, file string) bool {
	source, err := os.ReadFile(file)
	require.NoError(t, err)
	return regexp.MustCompile(`(?m)^func (Test|Fuzz)`).Match(source)
}
