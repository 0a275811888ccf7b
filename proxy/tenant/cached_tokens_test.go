package tenant

import (
	"strings"
	"testing"
)

func TestCachedTokensCountByTheWeightOfEachLimit(t *testing.T) {
	team := mustRead(t, `anonymous:
  limits: {tokens_per_second: 10, cached_token_weight: 0.1}
  per_model:
    alike: {tokens_per_second: 10}
    free: {tokens_per_second: 10, cached_token_weight: 0}
    full: {tokens_per_second: 10, cached_token_weight: 1}
`).roster.Named(defaultAnonName)
	for model, want := range map[string][2]int64{"alike": {190, 750}, "free": {100, 700}, "full": {1000, 1200}} {
		q, key := newCountingQuotas(), team.Name+"\n"+model
		p, _ := NewLimiter(q, nil).Book(t.Context(), Permit{}, team, model, nil, Tokens{Total: 1000, Cached: 900})
		if q.tokens[team.Name] != 190 || q.tokens[key] != want[0] {
			t.Errorf("%s: booked %v", model, q.tokens)
		}
		p.SettleTokens(Tokens{Total: 1200, Cached: 500})
		if q.tokens[team.Name] != 750 || q.tokens[key] != want[1] {
			t.Errorf("%s: settled %v", model, q.tokens)
		}
	}
}

func TestCachedTokenWeightIsFromZeroToOne(t *testing.T) {
	for _, weight := range []string{"-0.1", "10", "10%", "NaN"} {
		if _, err := read(t, "anonymous: {limits: {cached_token_weight: "+weight+"}}"); err == nil || !strings.Contains(err.Error(), "from 0 to 1") {
			t.Errorf("%s: got %v", weight, err)
		}
	}
}
