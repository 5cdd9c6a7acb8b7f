package main

import (
	"errors"
	"fmt"
	"go/format"
	"path"
	"regexp"
	"strings"

	"golang.org/x/mod/modfile"
)

// files has the texts of files by their names in the repository.
type files map[string]string

// rename returns the files that change when the root module gets the path.
func rename(all files, to string) (files, error) {
	from := modfile.ModulePath([]byte(all["go.mod"]))
	if from == "" {
		return nil, errors.New("no go.mod with a module path is tracked by Git")
	}
	if err := checkPath(all, from, to); err != nil {
		return nil, err
	}

	changed := files{}
	for name, old := range all {
		text, err := rewrite(name, old, from, to)
		if err != nil {
			return nil, fmt.Errorf("%s: %w", name, err)
		}
		if text != old {
			changed[name] = text
		}
	}
	return changed, nil
}

// rewrite returns the new text of a file. Imports and requirements are sorted, so the path may have to move among them.
func rewrite(name, old, from, to string) (string, error) {
	text := replacePath(old, from, to)
	switch ext := path.Ext(name); {
	case ext == ".md":
		return rewritePage(text, to)
	case ext == ".go" && text != old:
		source, err := format.Source([]byte(text))
		return string(source), err
	case ext == ".mod" && text != old:
		gomod, err := modfile.Parse(name, []byte(text), nil)
		if err != nil {
			return "", err
		}
		gomod.SortBlocks()
		return string(modfile.Format(gomod.Syntax)), nil
	}
	return text, nil
}

// replacePath replaces a path, except where it is part of a longer host name or element.
func replacePath(text, from, to string) string {
	if !strings.Contains(text, from) {
		return text
	}
	word := regexp.MustCompile(`[\w.~-]*` + regexp.QuoteMeta(from) + `[\w~-]*`)
	return word.ReplaceAllStringFunc(text, func(match string) string {
		if match == from {
			return to
		}
		return match
	})
}

var (
	marker      = regexp.MustCompile(`(?m)^<!-- (placeholder|published)`)
	passage     = regexp.MustCompile(`(?ms)^<!-- placeholder -->\n.*?^<!-- published\n(.*?)^-->$\n?`)
	importBlock = regexp.MustCompile(`(?m)^import \(\n(?:\t.*\n|\n)*\)\n`)
)

// rewritePage replaces the passages about the placeholder, and sorts the imports of the programs that use the module.
func rewritePage(text, module string) (string, error) {
	if len(marker.FindAllString(text, -1)) != 2*len(passage.FindAllString(text, -1)) {
		return "", errors.New(`each line "<!-- placeholder -->" needs a line "<!-- published" and a line "-->" after it`)
	}
	text = passage.ReplaceAllString(text, "$1")

	for _, block := range importBlock.FindAllString(text, -1) {
		if !strings.Contains(block, module) {
			continue
		}
		const clause = "package p\n\n" // only the imports of a whole file are sorted
		sorted, err := format.Source([]byte(clause + block))
		if err != nil {
			return "", err
		}
		text = strings.Replace(text, block, string(sorted[len(clause):]), 1)
	}
	return text, nil
}
