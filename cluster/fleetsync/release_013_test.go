package fleetsync

import (
	"maps"
	"testing"
)

func TestSettingsAreConvertedToAndFromRelease013(t *testing.T) {
	for wait, released := range map[string]map[string]string{
		"auto": {"ttl": "24h0m0s", "session-wait": "0s", "session-wait auto": "true"},
		"0s":   {"ttl": "24h0m0s", "session-wait": "0s", "session-wait auto": "false"},
		"4m0s": {"ttl": "24h0m0s", "session-wait": "4m0s"},
	} {
		own := rosterFrame{Settings: map[string]string{"ttl": "24h0m0s"}, MoreSettings: map[string]string{"session-wait": wait}}
		if got := own.moreSettingsFor013(); !maps.Equal(got, released) {
			t.Errorf("%s is sent as %v, want %v", wait, got, released)
		}
		received := rosterFrame{Settings: map[string]string{"ttl": "10m0s"}, MoreSettings: released}
		received.convertSettingsFrom013()
		if !received.equals(&own) {
			t.Errorf("%s is read as %v and %v", wait, received.Settings, received.MoreSettings)
		}
	}
}
