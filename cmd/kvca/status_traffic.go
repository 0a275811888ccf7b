package main

import (
	"cmp"
	"context"
	"encoding/json"
	"fmt"
	"net/http"

	"kvca/proxy/dashboard"
)

// endOfTime is a value of since for which /live lists no individual seconds.
const endOfTime = "9000000000"

// fetchTraffic returns the last minute's traffic, or nil if it is unavailable.
func fetchTraffic(ctx context.Context, admin adminClient) *dashboard.Minute {
	raw, err := admin.call(ctx, http.MethodGet, "/live?since="+endOfTime, nil)
	if err != nil {
		return nil
	}
	var live struct {
		Minute *dashboard.Minute `json:"last_minute"`
	}
	if json.Unmarshal(raw, &live) != nil {
		return nil
	}
	return live.Minute
}

// trafficLines formats the traffic as rates, omitting those without data.
func trafficLines(t *dashboard.Minute) []string {
	over := float64(cmp.Or(t.Over, 1))
	first := fmt.Sprintf("%.1f requests/s, %.1f errors/s, %.1f refused/s, %d in flight, %d waiting",
		float64(t.Requests)/over, float64(t.Errors)/over, float64(t.Refused)/over, t.InFlight, t.Queued)
	second := fmt.Sprintf("%.0f tokens/s out", float64(t.OutputTokens)/over)
	if t.PromptTokens > 0 {
		second += fmt.Sprintf(", %.1f %% of prompt tokens cached", 100*float64(t.CachedTokens)/float64(t.PromptTokens))
	}
	if t.P50 != nil && t.P90 != nil {
		second += fmt.Sprintf(", first byte p50 %.0f ms, p90 %.0f ms", *t.P50, *t.P90)
	}
	return []string{first, second}
}
