package intake

import (
	"testing"

	"kvca/router/ticket"
)

func TestAnotherTenantsCachedTokensGiveNoDiscount(t *testing.T) {
	var r Record
	r.PromptTokens, r.CachedTokens = 1000, 900
	if got := r.usedTokens().Cached; got != 900 {
		t.Errorf("with its own cache, %d tokens count as cached", got)
	}
	r.OwnPrefix = new(ticket.OwnPrefix)
	if got := r.usedTokens().Cached; got != 0 {
		t.Errorf("with a shared cache, %d tokens count as cached", got)
	}
}
