package node

import (
	"context"
	"log/slog"
	"time"

	"kvca/proxy"
	"kvca/proxy/timing"
)

// How often the models are checked for overload, and how often that is logged at most for each.
const (
	checkOverloadEvery = 2 * time.Second
	warnOverloadEvery  = 10 * time.Minute
)

// warnOverload logs when a model's engines compute the same sessions again and again. It runs until ctx ends.
func warnOverload(ctx context.Context, sessions func() proxy.SessionsStatus, log *slog.Logger) {
	warned := make(map[string]time.Time) // within warnOverloadEvery
	for timing.Sleep(ctx, checkOverloadEvery) {
		for model, at := range warned {
			if time.Since(at) >= warnOverloadEvery {
				delete(warned, model)
			}
		}
		for _, m := range sessions().Models {
			if m.Overloaded && warned[m.Model].IsZero() {
				warned[m.Model] = time.Now()
				log.Warn("sessions need more cache than the fleet has, so engines compute them again and again",
					"model", m.Model, "recomputed_percent", int(100*m.Recomputed), "advice", m.Advice)
			}
		}
	}
}
