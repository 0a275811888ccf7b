package main

import (
	"regexp"
	"slices"
	"strings"
	"testing"
)

// otherProgramsFlags are those of engines, routers and tools that the manual's prose names.
const otherProgramsFlags = `
--admin-api-key --allow-auto-truncate --api-key --append --cache-ram --context-shift --ctx-size --custom-dataset-type --data-parallel-external-lb
--data-parallel-size --default-chat-template-kwargs --disable-radix-cache --disaggregation-bootstrap-port --dp-size --enable-cache-report
--enable-feature --enable-hierarchical-cache --enable-metrics --enable-prefix-caching --enable-priority-scheduling
--enable-prompt-tokens-details --enable-response-store --enable-scale-out --exclude-tools-when-tool-choice-none --kv-offloading-size --kv-unified
--long-prefill-token-threshold --lora-modules --lora-paths --metrics --migration-limit --models-dir --models-preset --no-models-autoload
--no-router-kv-events --out --parallel --prefix-match-unit --reset-then-reuse-values
--router-decode-active-request-weight --router-mode --router-prefill-load-scale --router-queue-threshold
--router-replica-sync --routing-logic --scheduling-policy --served-model-name --session-key --shutdown-timeout
--slot-prompt-similarity --speculative-config --static-aliases --static-backends --static-models --storage
--trust-request-chat-template
--client-cert-path --decode-selector --enable-return-routed-experts --epd-config --pd-pair --prefill-selector --selector
--service-discovery --session-affinity`

func TestManualNamesFlagsThatExist(t *testing.T) {
	const flag = `--[a-z][a-z0-9-]+`
	reference := readPage(t, repository+"docs/flags.md") + readPage(t, repository+"docs/commands.md")
	known := regexp.MustCompile(flag).FindAllString(reference+otherProgramsFlags, -1)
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
