package reported

import (
	"slices"
	"testing"
	"time"

	"kvca/proxy/backend/dialect"
)

// Requests read a snapshot without a lock, so a later update must not write into its maps.
func TestUpdateLeavesEarlierSnapshotUnchanged(t *testing.T) {
	base, sql, chat := dialect.ModelCard{ID: "m"}, dialect.ModelCard{ID: "sql", Parent: "m"}, dialect.ModelCard{ID: "chat", Parent: "m"}
	var latest Latest
	list := func(cards ...dialect.ModelCard) {
		latest.Update(func(e *Engine) {
			e.Models.ForgetUnloadedAdapters(cards)
			e.Process.RecordList(e.Models.Cards(), cards, time.Unix(1, 0))
			e.Models.SetCards(cards)
			e.Models.SetNames(CardNames(cards))
		})
	}
	list(base, sql, chat)
	list(base, sql)
	latest.Update(func(e *Engine) { e.Models.RecordResponseName("first") })
	earlier := latest.Get()

	latest.Update(func(e *Engine) { e.Models.SetNames([]string{"renamed"}) })
	latest.Update(func(e *Engine) { e.Models.RecordResponseName("second") })
	list(base)

	if names := slices.Sorted(earlier.Models.EverServed()); !slices.Equal(names, []string{"m", "sql"}) {
		t.Errorf("the earlier snapshot has served %v, want m and sql", names)
	}
	if !earlier.Models.WasUnlisted("first") || earlier.Models.WasUnlisted("second") {
		t.Error("the earlier snapshot has the unlisted names of a later one")
	}
	if before, after := earlier.Inventory().Unloaded, latest.Get().Inventory().Unloaded; len(before) != 1 || len(after) != 2 {
		t.Errorf("unloaded adapters: %v and then %v, want one and then two", before, after)
	}
}
