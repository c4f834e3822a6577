package main

import (
	"cmp"
	"os"
	"path/filepath"
	"strings"
	"testing"
)

func TestModulesThatNeedAProviderAreValidAndPassTheirTestsWithMocks(t *testing.T) {
	t.Parallel()
	program := cmp.Or(os.Getenv("TERRAFORM"), "terraform")
	dir := t.TempDir()
	copyFolder(t, "../../../terraform", dir)
	for _, file := range strings.Fields(shell(t, `cd "$1"; grep -rl --include=versions.tf required_providers`, dir)) {
		t.Run(filepath.Dir(file), func(t *testing.T) {
			shell(t, `cd "$1"; "$2" init -no-color >/dev/null; "$2" validate -no-color; [ ! -d tests ] || "$2" test -no-color`, filepath.Join(dir, filepath.Dir(file)), program)
		})
	}
}
