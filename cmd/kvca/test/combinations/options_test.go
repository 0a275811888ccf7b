package combinations

import (
	"testing"

	"kvca/cmd/kvca/node/config"
)

const (
	leftOutTLS       = "it changes only the bytes beneath a connection; proxy/listen and cluster/secret test it"
	leftOutSimulated = "it opens real sockets; the engines of a run are the same simulated ones"
	leftOutTraces    = "the exporter opens real sockets; proxy/status/observe/trace tests it"
	leftOutSampling  = "the checks read one JSON line of the access log for each request"
	leftOutTokenizer = "it needs the tokenizer or the hashes of a real engine; proxy/kvindex tests it"
)

// leftOut has the options that no feature draws, and why.
var leftOut = map[string]string{
	"tls-cert": leftOutTLS, "tls-key": leftOutTLS, "tls-client-ca": leftOutTLS,
	"admin-tls-cert": leftOutTLS, "admin-tls-key": leftOutTLS, "admin-tls-client-ca": leftOutTLS,
	"picker-tls-cert": leftOutTLS, "picker-tls-key": leftOutTLS, "picker-tls-client-ca": leftOutTLS,
	"cluster-cert": leftOutTLS, "cluster-key": leftOutTLS, "cluster-ca": leftOutTLS,
	"proxy-protocol": leftOutTLS, "proxy-protocol-required": leftOutTLS,

	"simulate": leftOutSimulated, "simulate-profile": leftOutSimulated, "simulate-speed": leftOutSimulated,
	"simulate-events": leftOutSimulated, "simulate-prefill": leftOutSimulated,

	"trace-endpoint": leftOutTraces, "trace-ratio": leftOutTraces, "trace-headers-file": leftOutTraces, "trace-service": leftOutTraces,

	"access-log-format": leftOutSampling, "access-log-ratio": leftOutSampling, "access-log-slow": leftOutSampling,

	"tokenizer": leftOutTokenizer, "block-hashes": leftOutTokenizer,

	"max-connections":       "a request that waits for a connection waits on a lock of net/http, which stops virtual time",
	"agents-file":           "agents are processes of their own; cluster/kvsync tests them",
	"advertise":             "each host of the network has one address",
	"log-format":            "the command makes the logger, not the node",
	"admin-read-token-file": "it only guards the admin API; cmd/kvca/node tests it",
	"admin-open":            "it applies only to an admin API without a token",
	"admin-name":            "it applies only to an admin API without a token",
}

func TestEachOptionIsDrawnOrLeftOutWithAReason(t *testing.T) {
	drawn := map[string]bool{}
	for seed := range uint64(500) {
		s := newScenario(seed, drawFeatures(seed))
		for option := range s.nodeSettings(0, func(host string) string { return host }) {
			drawn[option] = true
		}
	}
	known := map[string]bool{}
	for _, o := range config.Options() {
		known[o.Name] = true
		if drawn[o.Name] == (leftOut[o.Name] != "") {
			t.Errorf("--%s: drawn %t, left out %q: want a feature that draws it, or else a reason in leftOut", o.Name, drawn[o.Name], leftOut[o.Name])
		}
	}
	for option := range leftOut {
		if !known[option] {
			t.Errorf("leftOut names --%s, which is no option", option)
		}
	}
}
