// Command modproxy writes a version of a module into a folder that works as a module proxy, as
// https://go.dev/ref/mod#goproxy-protocol describes it. `make module` runs it.
package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"flag"
	"fmt"
	"log"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
	"strings"
	"time"

	"golang.org/x/mod/modfile"
	"golang.org/x/mod/module"
	"golang.org/x/mod/semver"
	"golang.org/x/mod/zip"

	"example.com/etcd/concurrency/internal/tools/publish/git"
)

func main() {
	log.SetFlags(0)
	log.SetPrefix("module: ")
	repository := flag.String("repository", "", "the folder of the repository")
	version := flag.String("version", "", "the tag, such as v0.1.0; without it, HEAD gets a pseudo-version")
	to := flag.String("to", "", "the folder to write to; a relative path starts at the repository")
	flag.Parse()
	if *repository == "" || *to == "" {
		log.Fatal("-repository and -to are required")
	}
	folder, err := resolve(*repository, *to)
	if err != nil {
		log.Fatal(err)
	}
	paths, err := write(*repository, *version, folder)
	if err != nil {
		log.Fatal(err)
	}
	for _, path := range paths {
		fmt.Printf("%s is in %s\n", path, folder)
	}
}

// resolve returns the folder that a user in dir means by path.
func resolve(dir, path string) (string, error) {
	// Unlike bash, zsh doesn't expand the tilde in `make module TO=~/goproxy`.
	if first, rest, _ := strings.Cut(path, "/"); first == "~" {
		home, err := os.UserHomeDir()
		return filepath.Join(home, rest), err
	}
	if filepath.IsAbs(path) {
		return path, nil
	}
	return filepath.Join(dir, path), nil
}

// write adds the version of the module and of its adapters to the folder, and returns them as path@version.
func write(repository, version, to string) (paths []string, err error) {
	ref := "HEAD"
	if version != "" {
		ref = "refs/tags/" + version
	}
	out, err := git.Output(repository, "log", "-1", "--format=%H %cI", ref)
	if err != nil {
		return nil, err
	}
	commit, committed, _ := strings.Cut(strings.TrimSpace(out), " ")
	date, err := time.Parse(time.RFC3339, committed)
	if err != nil {
		return nil, err
	}
	if version == "" {
		version = module.PseudoVersion("", "", date, commit[:12])
	}
	files, err := os.MkdirTemp("", "module")
	if err != nil {
		return nil, err
	}
	defer os.RemoveAll(files)
	if err := extract(repository, commit, files); err != nil {
		return nil, err
	}
	adapters := filepath.Join(files, "adapters")
	if err := release(adapters, files, version); err != nil {
		return nil, err
	}
	for _, dir := range []string{files, adapters} {
		path, err := publish(dir, version, date, to)
		if err != nil {
			return nil, err
		}
		paths = append(paths, path+"@"+version)
	}
	return paths, nil
}

// release makes the module in dir require the version of the module in root, instead of its folder.
func release(dir, root, version string) error {
	gomod, err := os.ReadFile(filepath.Join(root, "go.mod"))
	if err != nil {
		return err
	}
	file := filepath.Join(dir, "go.mod")
	text, err := os.ReadFile(file)
	if err != nil {
		return err
	}
	m, err := modfile.Parse(file, text, nil)
	if err != nil {
		return err
	}
	path := modfile.ModulePath(gomod)
	if err := errors.Join(m.AddRequire(path, version), m.DropReplace(path, "")); err != nil {
		return err
	}
	if text, err = m.Format(); err != nil {
		return err
	}
	license, err := os.ReadFile(filepath.Join(root, "LICENSE"))
	if err != nil {
		return err
	}
	return errors.Join(os.WriteFile(file, text, 0o644), os.WriteFile(filepath.Join(dir, "LICENSE"), license, 0o644))
}

// publish adds the module in dir to the folder, and returns its path.
func publish(dir, version string, date time.Time, to string) (path string, err error) {
	gomod, err := os.ReadFile(filepath.Join(dir, "go.mod"))
	if err != nil {
		return "", err
	}
	m := module.Version{Path: modfile.ModulePath(gomod), Version: version}
	if err := module.Check(m.Path, m.Version); err != nil {
		return "", err
	}
	escaped, err := module.EscapePath(m.Path)
	if err != nil {
		return "", err
	}
	to = filepath.Join(to, filepath.FromSlash(escaped), "@v")
	if _, err := os.Stat(filepath.Join(to, version+".zip")); err == nil {
		return "", fmt.Errorf("%s has %s already, and a published version can't change", to, version)
	}
	info, err := json.Marshal(map[string]string{"Version": version, "Time": date.UTC().Format(time.RFC3339)})
	if err != nil {
		return "", err
	}
	var archive bytes.Buffer
	if err := zip.CreateFromDir(&archive, m, dir); err != nil {
		return "", err
	}
	if err := os.MkdirAll(to, 0o755); err != nil {
		return "", err
	}
	versions, err := os.ReadFile(filepath.Join(to, "list"))
	if err != nil && !os.IsNotExist(err) {
		return "", err
	}
	all := append(strings.Fields(string(versions)), version)
	semver.Sort(all)
	for _, file := range []struct {
		name string
		data []byte
	}{
		{version + ".info", info},
		{version + ".mod", gomod},
		{version + ".zip", archive.Bytes()},
		{"list", []byte(strings.Join(slices.Compact(all), "\n") + "\n")}, // last, when the version is complete
	} {
		if err := os.WriteFile(filepath.Join(to, file.name), file.data, 0o644); err != nil {
			return "", err
		}
	}
	return m.Path, nil
}

// extract writes the files of the tag to dir.
func extract(repository, tag, dir string) error {
	archive, err := git.Output(repository, "archive", "--format=tar", tag)
	if err != nil {
		return err
	}
	tar := exec.Command("tar", "-xf", "-", "-C", dir)
	tar.Stdin, tar.Stderr = strings.NewReader(archive), os.Stderr
	if err := tar.Run(); err != nil {
		return fmt.Errorf("%v: %w", tar, err)
	}
	return nil
}
