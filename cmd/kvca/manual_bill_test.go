package main

import (
	"encoding/json"
	"math"
	"os/exec"
	"path/filepath"
	"regexp"
	"strings"
	"testing"

	"kvca/bench/simtest/longtest"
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
	if _, err := exec.LookPath("jq"); err != nil {
		t.Skip("jq is not installed")
	}
	logs := t.TempDir()
	var want billedTokens
	want.chatTwice(t, filepath.Join(logs, "gw-1.log"))
	want.chatTwice(t, filepath.Join(logs, "gw-2.log"))

	_, section, _ := strings.Cut(readPage(t, repository+"docs/reporting.md"), "## Write a monthly bill")
	section, _, _ = strings.Cut(section, "\n## ")
	command := regexp.MustCompile(`--arg month \S+`).ReplaceAllString(codeBlocks(section, "sh"), "--arg month 2001-02")
	// The requests move into that month. One log is rotated, and a copy of the other belongs to the next month. One line is cut.
	printed := runScript(t, `inMonth() { sed -E "s/\"time\":\"[0-9]{4}-[0-9]{2}/\"time\":\"$1/" '`+logs+`'/$2; }
		inMonth 2001-02 gw-1.log >gw-1.log
		echo '{"time":"2001-02-03T04:05:06.000Z","prompt_tok' >>gw-1.log
		inMonth 2001-03 gw-1.log >>gw-1.log
		inMonth 2001-02 gw-2.log | gzip >gw-2.log.1.gz
	`+command)

	var got struct {
		billedTokens
		Model string
		Cost  float64
	}
	if err := json.Unmarshal([]byte(printed), &got); err != nil {
		t.Fatalf("%v in %q", err, printed)
	}
	cost := (2*want.Uncached + 0.2*want.Cached + 8*want.Output) / 1e6
	if got.billedTokens != want || got.Model != "sim" || math.Abs(got.Cost-cost) > 1e-9 || want.Cached == 0 {
		t.Errorf("the bill is %s, want %+v for %g", printed, want, cost)
	}
}
