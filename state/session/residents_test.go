package session

import (
	"math"
	"testing"
	"time"
)

func TestResidentsFadeInTheTimeThatIsAskedFor(t *testing.T) {
	var table Table
	const start = 100 * time.Hour
	table.Record(Turn{Key: 1, Bytes: FullBytes, At: start})
	table.Record(Turn{Key: 2, Bytes: FullBytes, At: start - 20*time.Hour}) // from a peer's snapshot
	for _, fadeTime := range []time.Duration{2 * time.Second, 20 * time.Second, 3 * time.Minute, 10 * time.Minute} {
		got := table.ResidentsWithin(nil, 0, fadeTime, start+fadeTime)[0].Sessions
		if !(got >= math.Exp(-2) && got <= math.Exp(-0.5)) {
			t.Errorf("a session counts %v after %v, want about 0.37", got, fadeTime)
		}
	}
}
