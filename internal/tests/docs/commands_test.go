package docs

import (
	"os"
	"regexp"
	"testing"

	"github.com/stretchr/testify/require"
)

// An interactive zsh passes a comment on as arguments, and no shell ignores a pasted prompt. A block that needs
// such comments is fenced with the name of its language, such as yaml.
func TestCommands_HaveNoCommentOrPrompt(t *testing.T) {
	code := regexp.MustCompile("(?m)^ *```(\\w*)\n(?s:.*?)```|^    .*")
	shell := regexp.MustCompile(`^(|sh|bash|zsh|shell|console)$`)
	commentOrPrompt := regexp.MustCompile(`(?m)^((.*[ \t])?#| *\$ ).*`)
	for _, page := range allPages(t) {
		text, err := os.ReadFile(page)
		require.NoError(t, err)
		for _, match := range code.FindAllSubmatch(text, -1) {
			if language := match[1]; !shell.Match(language) {
				continue
			}
			for _, line := range commentOrPrompt.FindAll(match[0], -1) {
				t.Errorf("%s has a comment or a prompt in a command: %s", page, line)
			}
		}
	}
}
