package wire

import (
	"bytes"
	"testing"
)

func TestQueriesHaveTheBytesOfTheLastRelease(t *testing.T) {
	for want, q := range map[string]Query{
		"\x2c\x01":           SecondsQuery(300),
		"\x00\x00backends":   {Topic: BackendFigures},
		"\x00\x00usage":      {Topic: TenantUsage},
		"\x00\x00cache":      {Topic: CacheUsage},
		"\x00\x00requests{}": {RecentRequests, []byte("{}")},
		"\x00\x00state1":     {EngineState, []byte("1")},
		"\x00\x00crash2":     {Crash, []byte("2")},
		"\x00\x00abort3":     {Abort, []byte("3")},
	} {
		if got := AppendQuery(nil, q); string(got) != want {
			t.Errorf("%+v is written as %q, want %q", q, got, want)
		}
		if got := ParseQuery([]byte(want)); got.Topic != q.Topic || !bytes.Equal(got.Body, q.Body) {
			t.Errorf("%q is read as %+v, want %+v", want, got, q)
		}
	}
}
