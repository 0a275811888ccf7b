package sim

import "time"

// ClientResult is what became of the requests of one kind of client that had a whole answer.
type ClientResult struct {
	// TTFT and LastToken count from the arrival at a gateway.
	TTFT      Distribution `json:"ttft_s"`
	LastToken Distribution `json:"last_token_s"`
	// DurationS is from the arrival of the first request to the end of the last answer.
	DurationS float64 `json:"duration_s"`
}

// clientFigures has the times of each kind of client, by trace.Request.Client. The zero value is ready.
type clientFigures map[string]*clientTimes

type clientTimes struct {
	ttfts, lastTokens []float64 // seconds
	from, to          time.Duration
}

// add counts a request whose answer has ended at now, unless the trace names no kind of client for it.
func (f *clientFigures) add(j *job, now time.Duration) {
	name := j.request.Client
	if name == "" {
		return
	}
	if *f == nil {
		*f = make(clientFigures)
	}
	c := (*f)[name]
	if c == nil {
		c = &clientTimes{from: j.arrived}
		(*f)[name] = c
	}
	c.ttfts = append(c.ttfts, j.ttft.Seconds())
	c.lastTokens = append(c.lastTokens, (now - j.arrived).Seconds())
	c.from = min(c.from, j.arrived)
	c.to = now
}

func (f clientFigures) results() map[string]ClientResult {
	if f == nil {
		return nil
	}
	results := make(map[string]ClientResult, len(f))
	for name, c := range f {
		results[name] = ClientResult{TTFT: distributionOf(c.ttfts), LastToken: distributionOf(c.lastTokens), DurationS: (c.to - c.from).Seconds()}
	}
	return results
}
