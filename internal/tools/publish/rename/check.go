package main

import (
	"fmt"
	"path"
	"strings"

	"golang.org/x/mod/modfile"
	"golang.org/x/mod/module"
)

// checkPath reports why the module can't move from one path to the other.
func checkPath(all files, from, to string) error {
	if err := module.CheckPath(to); err != nil {
		return err
	}
	if to == from {
		return fmt.Errorf("the module path is %q already", to)
	}
	if _, major, _ := module.SplitPathVersion(to); major != "" {
		return fmt.Errorf("%q ends in the major version %q, which the path of the adapters would have in its middle", to, major)
	}
	for element := range strings.SplitSeq(to, "/") {
		if element == "internal" || element == "vendor" {
			return fmt.Errorf("%q has the element %q, so other modules couldn't import it", to, element)
		}
	}

	for name, text := range all {
		if path.Ext(name) != ".mod" {
			continue
		}
		gomod, err := modfile.Parse(name, []byte(text), nil)
		if err != nil {
			return err
		}
		for _, r := range gomod.Require {
			if other := r.Mod.Path; !within(other, from) && (within(other, to) || within(to, other)) {
				return fmt.Errorf("%q overlaps with the dependency %s", to, other)
			}
		}
	}
	return nil
}

// within reports whether an import path is root or lies below it.
func within(importPath, root string) bool { return strings.HasPrefix(importPath+"/", root+"/") }
