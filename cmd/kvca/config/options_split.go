package config

import (
	"time"

	"kvca/router"
)

func (s *Settings) splitOptions() []*Option {
	return []*Option{
		newOption("split", "when to compute the prompt on a vLLM backend with the role prefill: cost, always, never").
			text("WHEN", (*string)(&s.Router.Split.Mode), oneOf(string(router.SplitByCost), string(router.SplitAlways), string(router.SplitNever))).withDefault("cost"),
		newOption("transfer-rate", "KV cache transfer rate between two engines, in GB/s").
			value("GB", store(&s.Router.Split.TransferRate, func(v string) (float64, error) {
				gigabytes, err := between(readFloat, 0.001, 100_000)(v)
				return gigabytes * 1e9, err
			})).withDefault("10"),
		newOption("transfer-token-bytes", "size of one token's KV cache").
			value("SIZE", store(&s.Router.Split.TokenBytes, func(v string) (float64, error) {
				size, err := sizeBetween(1, 1<<30)(v)
				return float64(size), err
			})).withDefault("320KiB"),
		newOption("transfer-overhead", "fixed latency that a split adds to a request").
			duration(&s.Router.Split.Overhead, 0, time.Hour).withDefault("40ms"),
		newOption("kv-lease", "kv_lease_duration of vLLM's prefill engines; a higher value than theirs risks wrong answers").
			duration(&s.Proxy.KVLease, 100*time.Millisecond, time.Hour).withDefault("30s"),
	}
}
