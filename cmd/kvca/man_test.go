package main

import (
	"io"
	"slices"
	"strings"
	"testing"

	"kvca/cmd/kvca/node/config"
)

func TestManualHasEveryCommandAndSetting(t *testing.T) {
	out, errs, code := kvca(t, "", "man")
	if code != 0 || !strings.HasPrefix(out, ".TH KVCA 1") {
		t.Fatalf("code %d, errors %q", code, errs)
	}
	plain := strings.ReplaceAll(out, `\-`, "-")
	for _, o := range config.Options() {
		if !strings.Contains(plain, ".B "+strings.TrimSpace("--"+o.Name+" "+o.Placeholder)+"\n") {
			t.Errorf("--%s is missing", o.Name)
		}
	}
	for _, command := range []string{"kvca serve", "kvca backend drain ID", "kvca config check [FILE]"} {
		if !strings.Contains(plain, ".B "+command+"\n") {
			t.Errorf("%s is missing", command)
		}
	}
	for name, c := range leafCommands("kvca", newApp(nil, io.Discard, io.Discard).Commands) {
		_, item, _ := strings.Cut(plain, ".B "+strings.TrimSpace(name+" "+c.ArgsUsage)+"\n")
		item, _, _ = strings.Cut(item, ".TP\n.B kvca ")
		for _, f := range slices.DeleteFunc(c.VisibleFlags(), config.IsOption) {
			if !strings.Contains(item, ".B --"+f.Names()[0]) {
				t.Errorf("%s lacks --%s", name, f.Names()[0])
			}
		}
	}
	for line := range strings.Lines(out) {
		if strings.HasPrefix(line, ".") && !strings.Contains(".TH .SH .SS .TP .B .I .RS .RE .br .sp", strings.Fields(line)[0]) {
			t.Errorf("%q would be taken for a request", line)
		}
	}
}

func TestHelpOfServeHasGroups(t *testing.T) {
	out, _, code := kvca(t, "", "serve", "--help")
	if code != 0 {
		t.Fatalf("code %d", code)
	}
	for _, group := range config.Groups() {
		if !strings.Contains(out, "\n"+strings.ToUpper(group.Title)+":\n   --"+group.Options[0].Name) {
			t.Errorf("%s is missing", group.Title)
		}
	}
	if !strings.Contains(out, "--config FILE") {
		t.Error("--config is missing")
	}
}
