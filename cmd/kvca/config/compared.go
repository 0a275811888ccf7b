package config

import (
	"crypto/sha256"
	"fmt"
	"slices"
	"strings"
)

// perNode are the options that nodes need not share: their addresses and names, the limits of their hosts, their logs,
// and what only they reach. A name that ends in - stands for all that begin so. Every other option is compared.
var perNode = []string{
	"listen", "admin", "admin-", "trusted-listen", "picker", "picker-tls-", "tls-", "node-name", "zone",
	"gossip", "link", "advertise", "join", "learn-backends", "mixed-block-sizes", "agents-file", "cluster-", "hash-key-file",
	"body-budget", "max-client-connections", "proxy-protocol", "proxy-protocol-", "drain-", "debug-headers",
	"log-", "access-log", "access-log-", "trace-", "simulate", "simulate-", "events", "block-hashes", "tokenizer",
}

// comparedApart are compared by what they have put in force, or by ComparedWithPeers.
var comparedApart = []string{
	"keys-file", "backend", "discover", "block-size",
	"policy", "model-policy", "ttl", "max-index-bytes", "cbr-", "group-share", "max-active",
}

// maxComparedText bounds a value that status shows. A longer one is compared by its digest.
const maxComparedText = 60

func isAmong(names []string, option string) bool {
	return slices.ContainsFunc(names, func(name string) bool {
		return name == option || strings.HasSuffix(name, "-") && strings.HasPrefix(option, name)
	})
}

// MoreComparedWithPeers returns the options beyond ComparedWithPeers that should be equal on all nodes, by
// name. Their values don't depend on spelling: 600s is 10m. One that is not set has "".
func (s *Settings) MoreComparedWithPeers() map[string]string {
	values := make(map[string]string)
	for _, o := range s.options() {
		if isAmong(perNode, o.Name) || isAmong(comparedApart, o.Name) {
			continue
		}
		text := maskCredentials(s.comparedText(o))
		if len(text) > maxComparedText {
			sum := sha256.Sum256([]byte(text))
			text = fmt.Sprintf("%.40s... (%x)", text, sum[:4])
		}
		values[o.Name] = text
	}
	// This has a name of its own, so that auto equals the 30s that earlier releases report by default.
	values["queue-wait of lower priorities"] = s.Access.Queue.MaxLowPriorityWait.String()
	return values
}

func (s *Settings) comparedText(o *Option) string {
	if o.current != nil {
		return o.current()
	}
	texts := textsOf(s.given[o.key()])
	// Only the order of one model's fallbacks has a meaning.
	slices.SortStableFunc(texts, func(a, b string) int {
		left, _, _ := strings.Cut(a, "=")
		right, _, _ := strings.Cut(b, "=")
		return strings.Compare(left, right)
	})
	return strings.Join(texts, ",")
}
