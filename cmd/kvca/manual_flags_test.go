package main

import (
	"cmp"
	"io"
	"regexp"
	"slices"
	"strings"
	"testing"

	"github.com/urfave/cli/v2"
)

// otherProgramsFlags are the flags of engines, routers and tools that the manual's prose mentions.
const otherProgramsFlags = `
--admin-api-key --allow-auto-truncate --api-key --api-server-count --append --cacert --cache-aware-admission-window --cache-ram --context-shift --ctx-size --custom-dataset-type --data-parallel-external-lb
--data-parallel-size --default-chat-template-kwargs --disable-radix-cache --disaggregation-bootstrap-port --dp-size --enable-cache-report
--enable-feature --enable-hierarchical-cache --enable-metrics --enable-prefix-caching --enable-priority-scheduling
--enable-prompt-tokens-details --enable-response-store --enable-scale-out --exclude-tools-when-tool-choice-none --kv-offloading-size --kv-unified
--long-prefill-token-threshold --lora-modules --lora-paths --max-model-len --metrics --metrics-server-port --migration-limit --models-dir --models-preset --no-models-autoload
--out --parallel --prefix-match-unit --reset-then-reuse-values
--router-mode --routing-logic --scheduling-policy --served-model-name --session-key --shutdown-timeout
--slot-prompt-similarity --speculative-config --static-aliases --static-backends --static-models --storage
--trust-request-chat-template --watchdog-timeout --extra_llm_api_options
--client-cert-path --decode-selector --enable-return-routed-experts --epd-config --pd-pair --prefill-selector --selector
--service-discovery --session-affinity --disaggregation-mode --ssl-ca-certs --time`

func TestManualNamesFlagsThatExist(t *testing.T) {
	const flag = `--[a-z][a-z0-9_-]+`
	reference := readPage(t, repository+"docs/flags.md") + otherProgramsFlags
	for _, c := range leafCommands("kvca", newApp(nil, io.Discard, io.Discard).Commands) {
		for _, f := range c.VisibleFlags() {
			reference += "\n" + f.String()
		}
	}
	known := append(regexp.MustCompile(flag).FindAllString(reference, -1), "--help")
	quotedFlag := regexp.MustCompile("`" + flag)
	for _, page := range append(manualPages(t), repository+"README.md") {
		for _, quoted := range quotedFlag.FindAllString(readPage(t, page), -1) {
			name := strings.TrimPrefix(quoted, "`")
			isPattern := strings.HasSuffix(name, "-") // such as --tls-*
			if !isPattern && !slices.Contains(known, name) {
				t.Errorf("%s: kvca has no flag %s: correct it, or add it to otherProgramsFlags", page, name)
			}
		}
	}
}

// Most examples use hosts that don't exist in a test, so they can't be run.
func TestManualGivesEachCommandOnlyItsOwnFlags(t *testing.T) {
	commands := leafCommands("kvca", newApp(nil, io.Discard, io.Discard).Commands)
	call := regexp.MustCompile("(?m)(?:^ *|[`(]|\\$ |bin/|sudo (?:-u kvca )?|-- /)(kvca [a-z][^`|#\n]*)")
	count := 0
	for _, page := range append(manualPages(t), repository+"README.md") {
		for _, found := range call.FindAllStringSubmatch(strings.ReplaceAll(readPage(t, page), "\\\n", ""), -1) {
			line, _, _ := strings.Cut(found[1], " -- ")
			words := append(strings.Fields(line), "")
			c := cmp.Or(commands["kvca "+words[1]+" "+append(words, "")[2]], commands["kvca "+words[1]])
			if c == nil {
				if !slices.Contains([]string{"backend", "config"}, words[1]) || words[2] != "" {
					t.Errorf("%s: %s: no such command", page, line)
				}
				continue
			}
			count++
			for _, word := range words {
				name, isFlag := strings.CutPrefix(word, "--")
				name, _, _ = strings.Cut(name, "=")
				if isFlag && name != "help" && !slices.ContainsFunc(c.Flags, func(f cli.Flag) bool { return slices.Contains(f.Names(), name) }) {
					t.Errorf("%s: %s: this command has no flag %s", page, line, word)
				}
			}
		}
	}
	if count == 0 {
		t.Error("found no commands")
	}
}
