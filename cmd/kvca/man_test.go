package main

import (
	"strings"
	"testing"
)

func TestManualHasEveryCommandAndSetting(t *testing.T) {
	out, errs, code := kvca(t, "", "man")
	if code != 0 || !strings.HasPrefix(out, ".TH KVCA 1") {
		t.Fatalf("code %d, errors %q", code, errs)
	}
	plain := strings.ReplaceAll(out, `\-`, "-")
	for _, o := range options() {
		if !strings.Contains(plain, ".B "+strings.TrimSpace("--"+o.name+" "+o.value)+"\n") {
			t.Errorf("--%s is missing", o.name)
		}
	}
	for _, command := range []string{"kvca serve", "kvca backend drain ID", "kvca config check [FILE]"} {
		if !strings.Contains(plain, ".B "+command+"\n") {
			t.Errorf("%s is missing", command)
		}
	}
	for line := range strings.Lines(out) {
		if strings.HasPrefix(line, ".") && !strings.Contains(".TH .SH .SS .TP .B .I .RS .RE", strings.Fields(line)[0]) {
			t.Errorf("%q would be taken for a request", line)
		}
	}
}

func TestHelpOfServeHasGroups(t *testing.T) {
	out, _, code := kvca(t, "", "serve", "--help")
	if code != 0 {
		t.Fatalf("code %d", code)
	}
	for _, group := range optionGroups() {
		if !strings.Contains(out, "\n"+strings.ToUpper(group.title)+":\n   --"+group.options[0].name) {
			t.Errorf("%s is missing", group.title)
		}
	}
	if !strings.Contains(out, "--config FILE") {
		t.Error("--config is missing")
	}
}
