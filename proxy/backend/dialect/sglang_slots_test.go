package dialect

import (
	"encoding/json"
	"testing"
)

func TestSGLangsSlotsAreSummedOverAllRanks(t *testing.T) {
	for page, want := range map[string]int{
		`{"dp_size":2,"internal_states":[{"effective_max_running_requests_per_dp":48}]}`: 96,
		`{"dp_size":1,"internal_states":[{}]}`:                                           0,
		`{"dp_size":1}`:                                                                  0,
	} {
		got, err := readSGLangProperties(func(_ string, into any) error { return json.Unmarshal([]byte(page), into) }, nil)
		if err != nil || got.Capacity.Slots.Value != want {
			t.Errorf("%s: %+v and %v, want %d slots", page, got.Capacity.Slots, err, want)
		}
	}
}
