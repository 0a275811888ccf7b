package cbr

import (
	"strings"
	"testing"
)

func TestRequestHasTheIDsOfItsBody(t *testing.T) {
	for fields, want := range map[string][2]string{
		`"request_id":"a","rid":"b"`:                               {"a", "b"},
		`"rid":["b","c"]`:                                          {"", "b"},
		`"request_id":7,"rid":[]`:                                  {},
		`"request_id":null,"rid":[[1]]`:                            {},
		`"request_id":"` + strings.Repeat("a", MaxIDBytes+1) + `"`: {},
	} {
		_, req := encoded(t, Chat, `{"model":"m","messages":[],`+fields+`}`, nil)
		if got := [2]string{req.RequestID, req.RID}; got != want {
			t.Errorf("%.40s: %q, want %q", fields, got, want)
		}
	}
}
