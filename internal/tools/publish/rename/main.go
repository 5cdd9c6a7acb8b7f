// Command rename changes the module path in all files that Git tracks. `make rename` runs it.
//
// A page marks text that holds only while the path is a placeholder, and has its replacement in a comment:
//
//	<!-- placeholder -->
//	Point your module at a checkout.
//	<!-- published
//	Run go get.
//	-->
package main

import (
	"errors"
	"flag"
	"fmt"
	"log"
	"os"
	"path/filepath"
	"strings"

	"example.com/etcd/concurrency/internal/tools/publish/git"
)

func main() {
	log.SetFlags(0)
	log.SetPrefix("rename: ")
	repository := flag.String("repository", "", "the folder of the repository")
	path := flag.String("module", "", "the new module path")
	flag.Parse()
	if *repository == "" || *path == "" {
		log.Fatal("usage: make rename MODULE=path")
	}

	changed, err := plan(*repository, *path)
	if err != nil {
		log.Fatalf("%v\nNothing has changed.", err)
	}
	for name, text := range changed {
		// The files exist, so they keep their modes.
		if err := os.WriteFile(filepath.Join(*repository, name), []byte(text), 0o644); err != nil {
			log.Fatalf("%v\nTo undo the other changes, run: git restore .", err)
		}
	}
	fmt.Printf("The module is now %s. Review and commit the %d changed files.\n", *path, len(changed))
}

// plan returns the files of the repository that change with the path.
func plan(repository, path string) (files, error) {
	tracked, err := read(repository)
	if err != nil {
		return nil, err
	}
	changed, err := rename(tracked, path)
	if err != nil {
		return nil, err
	}
	// Untracked files would keep the old path, and Git couldn't undo the rename alone.
	status, err := git.Output(repository, "status", "--porcelain", "--untracked-files=normal")
	if err != nil {
		return nil, err
	}
	if status != "" {
		return nil, errors.New("commit or stash these files first:\n" + strings.TrimSuffix(status, "\n"))
	}
	return changed, nil
}

// read returns the regular files that Git tracks.
func read(repository string) (files, error) {
	names, err := git.Output(repository, "ls-files", "-z")
	if err != nil {
		return nil, err
	}
	tracked := files{}
	for name := range strings.FieldsFuncSeq(names, func(r rune) bool { return r == 0 }) {
		file := filepath.Join(repository, name)
		if info, err := os.Lstat(file); os.IsNotExist(err) || err == nil && !info.Mode().IsRegular() {
			continue
		}
		text, err := os.ReadFile(file)
		if err != nil {
			return nil, err
		}
		tracked[name] = string(text)
	}
	return tracked, nil
}
