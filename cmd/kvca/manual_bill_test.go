package main

import (
	"encoding/json"
	"fmt"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"kvca/cmd/kvca/test/simtest/longtest"
)

type billedTokens struct{ Uncached, Cached, Output float64 }

// chatTwice sends one prompt twice to a node that writes this access log, and adds the usage that the client sees.
func (b *billedTokens) chatTwice(t *testing.T, log string) {
	r := run(t, map[string][]string{"simulate": {"1"}, "simulate-speed": {"100"}, "access-log": {log}})
	for range 2 {
		_, text := r.Chat(t, `{"model":"sim","messages":[{"role":"user","content":"`+strings.Repeat("word", 500)+`"}]}`)
		var answer struct {
			Usage struct {
				Prompt  float64 `json:"prompt_tokens"`
				Output  float64 `json:"completion_tokens"`
				Details struct {
					Cached float64 `json:"cached_tokens"`
				} `json:"prompt_tokens_details"`
			}
		}
		if err := json.Unmarshal([]byte(text), &answer); err != nil {
			t.Fatal(err)
		}
		b.Uncached += answer.Usage.Prompt - answer.Usage.Details.Cached
		b.Cached += answer.Usage.Details.Cached
		b.Output += answer.Usage.Output
	}
	r.Stop()
	if err := r.WaitForEnd(t); err != nil {
		t.Fatal(err)
	}
}

func TestMonthlyBillHasTheUsageThatClientsSaw(t *testing.T) {
	longtest.SkipIfShort(t)
	logs := t.TempDir()
	var want billedTokens
	want.chatTwice(t, filepath.Join(logs, "gw-1.log"))
	want.chatTwice(t, filepath.Join(logs, "gw-2.log"))

	_, section, _ := strings.Cut(readPage(t, repository+"docs/billing.md"), "## Write a monthly bill")
	section, _, _ = strings.Cut(section, "\n#")
	command := regexp.MustCompile(`--since \S+ --until \S+`).ReplaceAllString(codeBlocks(section, "sh"), "--since 2001-02 --until 2001-03")
	// The script moves the requests into the billed month. One log is rotated, and a copy of the
	// other belongs to the next month. One line is truncated, and one log is collected twice.
	printed := runScript(t, `kvca() { bin/kvca "$@"; }
		inMonth() { sed -E "s/\"time\":\"[0-9]{4}-[0-9]{2}-[0-9]{2}/\"time\":\"$1-03/" '`+logs+`'/$2; }
		mkdir logs && cd logs
		inMonth 2001-02 gw-1.log >gw-1.log
		echo '{"time":"2001-02-03T04:05:06.000Z","prompt_tok' >>gw-1.log
		inMonth 2001-03 gw-1.log >>gw-1.log
		inMonth 2001-02 gw-2.log | gzip >gw-2.log.1.gz
		inMonth 2001-02 gw-2.log | tail -n 1 >gw-2.log
		cd ..
	`+command)

	cost := (2*want.Uncached + 0.2*want.Cached + 8*want.Output) / 1e6
	row := fmt.Sprintf("\n,sim,4,%v,%v,%v,0,0,0,%.6f\n", want.Uncached+want.Cached, want.Cached, want.Output, cost)
	if !strings.HasSuffix(printed, row) || want.Cached == 0 {
		t.Errorf("the bill is %s, want the row %s", printed, row)
	}
	if _, errs, _ := kvca(t, "", "usage", filepath.Join(logs, "gw-1.log")); !regexp.MustCompile(`^kvca: usage: read node \S+: 2 requests on [^\n]+\n$`).MatchString(errs) {
		t.Errorf("want only the node and its day on standard error, got %q", errs)
	}
}

func TestUsageNamesWhatIsWrongWithItsArguments(t *testing.T) {
	for arguments, want := range map[string]string{
		"":                              "want the files",
		"missing.log":                   "no such file",
		"usage.go":                      "no line of an access log",
		"- --by team":                   "want some of tenant",
		"- --since 31.1.2030":           "want yesterday",
		"- --since today --until today": "is not after",
		"- --timezone Mars":             "want a name",
		"- --price uncached=2,5":        "decimal point",
		"- --price uncached=2":          "output=8",
		"- --price m:uncached=2,output=8 --price m:uncached=1,output=8": "repeats an earlier one",
	} {
		if _, errs, code := kvca(t, "", append([]string{"usage"}, strings.Fields(arguments)...)...); code != 1 || !strings.Contains(errs, want) {
			t.Errorf("%q: exit code %d, %s", arguments, code, errs)
		}
	}
}
