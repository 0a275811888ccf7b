package observation

import (
	"errors"
	"reflect"
	"testing"
	"time"

	"kvca/proxy/backend/dialect"
)

var examples = []Observation{
	{Kind: Health, Address: 1, Took: time.Millisecond, Next: 2 * time.Second, Digest: 3},
	{Kind: Models, Address: 1 << 63, Next: time.Hour, Digest: 1 << 62},
	{Kind: Metrics, Scrape: Scrape{MetricsStatus: 404, Status: 200, Booked: 7, Every: time.Minute, Load: dialect.Load{
		Known: true, Running: 9, LoRA: []string{"sql"}, RankRequests: dialect.RankValues{0: 4, 1: 5},
	}}},
}

func TestObservationRoundTripsAndATruncatedOneIsRejected(t *testing.T) {
	for _, sent := range examples {
		body := sent.Append(nil)
		if got, err := Read(body); err != nil || !reflect.DeepEqual(got, sent) {
			t.Errorf("got %+v, %v, want %+v", got, err, sent)
		}
		for n := range body {
			if _, err := Read(body[:n]); err == nil || errors.Is(err, ErrOtherRelease) {
				t.Errorf("%d of %d bytes: %v, want a malformed body", n, len(body), err)
			}
		}
	}
}

func TestOtherKindsAndFormatsAreNotMalformed(t *testing.T) {
	otherFormat := examples[2].Append(nil)[:headBytes+1]
	otherFormat[headBytes]++
	for _, body := range [][]byte{{byte(Kinds)}, otherFormat} {
		if _, err := Read(body); !errors.Is(err, ErrOtherRelease) {
			t.Errorf("%x: %v, want %v", body, err, ErrOtherRelease)
		}
	}
}

// FuzzRead covers dialect.ReadLoad too.
func FuzzRead(f *testing.F) {
	for _, o := range examples {
		f.Add(o.Append(nil))
	}
	f.Fuzz(func(t *testing.T, body []byte) {
		o, err := Read(body)
		if err != nil {
			return
		}
		if again, err := Read(o.Append(nil)); err != nil || !reflect.DeepEqual(again, o) {
			t.Fatalf("%+v comes back as %+v, %v", o, again, err)
		}
	})
}
