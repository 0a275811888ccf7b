package admissiontest

import (
	"context"
	"crypto/sha256"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"os/exec"
	"path/filepath"
	"slices"
)

// harnessFolders are the directory trees that are taken from this version when the test is built
// against the release. Everything else comes from the release.
var harnessFolders = []string{"bench/sim/engine", "bench/sim/publish", "cmd/kvca/test/admissiontest"}

// moduleRoot is the root of this version's source, relative to this package.
const moduleRoot = "../../../.."

// buildRelease builds this test against the release's gateway, and writes the binary into the
// directory scratch. It changes no file of the release's tree, but caches the release's figures
// there, so that a repeat only has to run this version. Each distinct binary has its own cache
// file.
//
// Both versions then run the same draws on the same simulated engines, so only the gateway can
// cause a difference. The release's own test would use its own engines, whose caches may behave
// differently.
func buildRelease(ctx context.Context, tree, scratch string) (player, error) {
	replaced, err := listReplacedFiles(tree)
	if err != nil {
		return player{}, err
	}
	overlay, program := filepath.Join(scratch, "overlay.json"), filepath.Join(scratch, "admission.test")
	if err := os.WriteFile(overlay, []byte(asJSON(object{"Replace": replaced})), 0o600); err != nil {
		return player{}, err
	}
	ctx, cancel := context.WithTimeout(ctx, 4*runTimeout)
	defer cancel()
	build := exec.CommandContext(ctx, "go", "test", "-vet=off", "-c", "-overlay", overlay, "-o", program, "./cmd/kvca/test/admissiontest")
	build.Dir = tree
	if output, err := build.CombinedOutput(); err != nil {
		return player{}, fmt.Errorf("build this test with the release's gateway: %w; add a package of the test's that the release lacks to harnessFolders\n%.4000s", err, output)
	}
	built, err := os.ReadFile(program)
	if err != nil {
		return player{}, err
	}
	hash := sha256.Sum256(built)
	figures := filepath.Join(tree, fmt.Sprintf("admission-%x.figures", hash[:8]))
	return player{program: program, file: figures}, removeOtherFigures(figures)
}

// listReplacedFiles maps the files in the release's harnessFolders to this version's, and to "" where this version has none.
func listReplacedFiles(tree string) (map[string]string, error) {
	own, err := filepath.Abs(moduleRoot)
	if err != nil {
		return nil, err
	}
	released, releasedErr := listHarness(tree)
	current, currentErr := listHarness(own)
	replaced := make(map[string]string)
	for _, name := range released {
		replaced[filepath.Join(tree, name)] = ""
	}
	for _, name := range current {
		replaced[filepath.Join(tree, name)] = filepath.Join(own, name)
	}
	return replaced, errors.Join(releasedErr, currentErr)
}

// listHarness returns the files in a tree's harnessFolders, by their paths within the tree.
func listHarness(tree string) (names []string, err error) {
	for _, folder := range harnessFolders {
		err = errors.Join(err, fs.WalkDir(os.DirFS(tree), folder, func(name string, entry fs.DirEntry, err error) error {
			if err == nil && !entry.IsDir() {
				names = append(names, name)
			}
			return err
		}))
	}
	return names, err
}

func removeOtherFigures(kept string) error {
	all, err := filepath.Glob(filepath.Join(filepath.Dir(kept), "admission-*.figures"))
	for _, path := range slices.DeleteFunc(all, func(path string) bool { return path == kept }) {
		err = errors.Join(err, os.Remove(path))
	}
	return err
}
