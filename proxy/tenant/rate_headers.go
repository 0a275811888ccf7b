package tenant

import (
	"net/http"
	"strconv"
	"time"

	"kvca/state/quota"
)

// rateHeaders are OpenAI's headers for the limits on requests and on tokens: the bucket's size,
// what remains of it, and the time until it is full again.
var rateHeaders = [2][3]string{
	{"X-Ratelimit-Limit-Requests", "X-Ratelimit-Remaining-Requests", "X-Ratelimit-Reset-Requests"},
	{"X-Ratelimit-Limit-Tokens", "X-Ratelimit-Remaining-Tokens", "X-Ratelimit-Reset-Tokens"},
}

// bucket is the state of one rate limit.
type bucket struct {
	rate        float64
	size, level int64
	isKnown     bool // whether level is known
}

func bucketOf(rate float64, limit *quota.Limit, level int64, isKnown bool) bucket {
	size := max(int64(rate*limit.Burst.Seconds()), 1)
	if !isKnown {
		level = size
	}
	return bucket{rate, size, min(level, size), isKnown}
}

// SetRateHeaders describes the request's rate limits. Of several limits on requests or on tokens,
// it uses the one with the least left.
func (p Permit) SetRateHeaders(h http.Header) {
	if p.permit == nil {
		return
	}
	var tightest [2]bucket
	for s := range scopes {
		limit, left := &p.limits[s], p.left[s]
		for kind, b := range [2]bucket{bucketOf(limit.Requests, limit, left.Requests, left.IsKnown), bucketOf(limit.Tokens, limit, left.Tokens, left.IsKnown)} {
			if b.rate > 0 && (tightest[kind].rate == 0 || b.level < tightest[kind].level) {
				tightest[kind] = b
			}
		}
	}
	for kind, b := range tightest {
		if b.rate == 0 {
			continue
		}
		refill := time.Duration(float64(b.size-b.level) / b.rate * float64(time.Second))
		values := []string{strconv.FormatInt(b.size, 10), strconv.FormatInt(max(b.level, 0), 10), refill.Round(time.Millisecond).String()}
		for i, name := range rateHeaders[kind] {
			if i == 0 || b.isKnown {
				h[name] = values[i : i+1 : i+1]
			}
		}
	}
}
