package config

import (
	"time"

	"kvca/router"
)

func splitOptions() []*Option {
	return []*Option{
		{
			Name: "split", Placeholder: "WHEN", def: "cost", Usage: "when a vLLM backend with the role prefill computes the prompt: cost, always, never",
			set: func(s *Settings, v string) error {
				err := oneOf(v, string(router.SplitByCost), string(router.SplitAlways), string(router.SplitNever))
				if err == nil {
					s.Router.Split.Mode = router.SplitMode(v)
				}
				return err
			},
		},
		{
			Name: "transfer-rate", Placeholder: "GB", def: "10", Usage: "gigabytes of KV cache a second between two engines",
			set: func(s *Settings, v string) error {
				rate := s.Router.Split.TransferRate / 1e9
				err := number(readFloat, func(*Settings) *float64 { return &rate }, 0.001, 100_000)(s, v)
				s.Router.Split.TransferRate = rate * 1e9
				return err
			},
		},
		{
			Name: "transfer-token-bytes", Placeholder: "SIZE", def: "320KiB", Usage: "size of one token's KV cache",
			set: func(s *Settings, v string) error {
				size := int64(s.Router.Split.TokenBytes)
				err := sizeBetween(func(*Settings) *int64 { return &size }, 1, 1<<30)(s, v)
				s.Router.Split.TokenBytes = float64(size)
				return err
			},
		},
		{
			Name: "transfer-overhead", Placeholder: "DURATION", def: "40ms", Usage: "what a split adds to a request, whatever its size",
			set: durationBetween(func(s *Settings) *time.Duration { return &s.Router.Split.Overhead }, 0, time.Hour),
		},
		{
			Name: "kv-lease", Placeholder: "DURATION", def: "30s",
			Usage: "kv_lease_duration of vLLM's prefill engines; more than theirs risks wrong answers",
			set: func(s *Settings, v string) error {
				err := durationBetween(func(s *Settings) *time.Duration { return &s.Proxy.KVLease }, 100*time.Millisecond, time.Hour)(s, v)
				s.Router.Split.MaxPrefill = s.Proxy.KVLease / 2
				return err
			},
		},
	}
}
