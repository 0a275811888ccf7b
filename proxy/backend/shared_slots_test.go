package backend

import (
	"testing"
	"time"
)

func TestSlotSharingFollowsTheBackendsOfModels(t *testing.T) {
	inFleet(t, 4, PoolConfig{}, func(t *testing.T, f *fleet) {
		f.SlotSharing("m") // the table must be built again
		for id, models := range map[string][]string{"a": {"k", "m"}, "b": {"k", "m", "x"}, "c": {"x", "y"}, "d": {"z"}} {
			f.engines[id].set(func(e *engine) { e.models = models })
		}
		time.Sleep(time.Minute)
		for model, want := range map[string]SlotSharing{
			"k": {"k", "k"}, "m": {"k", "k"}, "x": {"x", "k"}, "y": {"y", "k"}, "z": {"z", "z"}, "unknown": {"unknown", "unknown"},
		} {
			if got := f.SlotSharing(model); got != want {
				t.Errorf("%s: %+v, want %+v", model, got, want)
			}
		}
	})
}
