package config

import (
	"time"

	"kvca/router"
)

func (s *Settings) splitOptions() []*Option {
	return []*Option{
		newOption("split", "when a vLLM backend with the role prefill computes the prompt: cost, always, never").
			text("WHEN", (*string)(&s.Router.Split.Mode), oneOf(string(router.SplitByCost), string(router.SplitAlways), string(router.SplitNever))).withDefault("cost"),
		newOption("transfer-rate", "gigabytes of KV cache a second between two engines").
			value("GB", store(&s.Router.Split.TransferRate, func(v string) (float64, error) {
				gigabytes, err := between(readFloat, 0.001, 100_000)(v)
				return gigabytes * 1e9, err
			})).withDefault("10"),
		newOption("transfer-token-bytes", "size of one token's KV cache").
			value("SIZE", store(&s.Router.Split.TokenBytes, func(v string) (float64, error) {
				size, err := sizeBetween(1, 1<<30)(v)
				return float64(size), err
			})).withDefault("320KiB"),
		newOption("transfer-overhead", "what a split adds to a request, whatever its size").
			duration(&s.Router.Split.Overhead, 0, time.Hour).withDefault("40ms"),
		newOption("kv-lease", "kv_lease_duration of vLLM's prefill engines; more than theirs risks wrong answers").
			duration(&s.Proxy.KVLease, 100*time.Millisecond, time.Hour).withDefault("30s"),
	}
}
