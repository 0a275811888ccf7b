package fleetsync

import (
	"encoding/json"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"

	"kvca/cluster/link"
	"kvca/state"
)

func TestPeersSeeANodesSources(t *testing.T) {
	inBubble(t, 41, func(w *world) {
		w.start(2, 1, nil)
		sources := []state.SourceSummary{{Key: 1<<63 + 1, Answered: true, Models: []string{"llama"}}}
		w.Nodes[0].c.PublishSources(sources, map[string]uint64{"b0": sources[0].Key})
		w.Eventually("sources", 5*time.Second, func() string {
			fleets, complete := w.Nodes[1].c.PeerFleets()
			if complete && len(fleets) == 1 && slices.EqualFunc(fleets[0].Sources, sources, sameSource) && fleets[0].Backends[0].Source == sources[0].Key {
				return ""
			}
			return fmt.Sprint(fleets)
		})
	})
}

func TestRemovalHoldsForDiscoveredBackendsUntilItEnds(t *testing.T) {
	inBubble(t, 42, func(w *world) {
		w.start(2, 2, nil)
		w.Eventually("together", 5*time.Second, w.Together)
		w.Nodes[0].c.Removed("b1")
		w.Nodes[0].fleet.Drop("b1")
		w.have(t, "b0")

		b1 := Backend{ID: "b1", URL: "http://b1"}
		w.Nodes[1].fleet.Add(b1)
		w.Nodes[1].c.PublishSources([]state.SourceSummary{{Key: 7}}, map[string]uint64{"b1": 7})
		w.have(t, "b0")

		w.Nodes[0].c.EndRemoval("b1")
		w.Nodes[0].fleet.Add(b1)
		w.Nodes[1].Kill()
		w.Nodes[1].restart(2)
		time.Sleep(30 * time.Second)
		w.have(t, "b0", "b1")
		if !w.Nodes[1].c.RemovalEnded("b1") {
			t.Error("the restarted node does not know that the removal has ended")
		}
	})
}

func TestSourcesLeaveRoomInARosterFrame(t *testing.T) {
	models := slices.Repeat([]string{strings.Repeat("<", 512)}, 1024) // JSON escapes each "<" as six bytes
	text, err := json.Marshal(boundSources(slices.Repeat([]state.SourceSummary{{Models: models}}, 8)))
	if err != nil || len(text) > link.MaxFrame/2 {
		t.Errorf("%d bytes, error %v", len(text), err)
	}
}
