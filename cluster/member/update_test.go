package member

import (
	"math"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/tinylib/msgp/msgp"

	"kvca/cluster/wire"
	"kvca/state/ledger"
)

// largestUpdate has so many loads, runs and hashes in each run, all of the longest encoding.
func largestUpdate(loads, runs, hashes int) Update {
	const most = math.MaxUint64
	u := Update{From: strings.Repeat("n", maxName), Boot: most, CBR: 255, Sequence: most}
	for range loads {
		u.Loads = append(u.Loads, wire.Figure{Key: most, Load: ledger.Load{Novel: math.MaxInt64, Active: math.MaxInt64}})
	}
	for range runs {
		u.Runs = append(u.Runs, wire.Run{
			Key: most, Generation: most, Dropped: true, Step: wire.Announced, Announcement: most, Parent: most,
			Hashes: slices.Repeat([]uint64{most}, hashes),
		})
	}
	return u
}

func TestFullUpdateFitsPacketAndParses(t *testing.T) {
	for _, want := range []Update{
		largestUpdate(UpdateBytes/UpdateLoadBytes, 0, 0),
		largestUpdate(0, UpdateBytes/(UpdateRunBytes+UpdateHashBytes), 1),
		largestUpdate(0, 1, (UpdateBytes-UpdateRunBytes)/UpdateHashBytes),
	} {
		b := want.encode()
		got, err := parseUpdate(b)
		if err != nil || len(b) > maxFact || !isUpdate(b) || !reflect.DeepEqual(got, want) {
			t.Errorf("%d bytes parse as %+v, %v; want %+v in at most %d", len(b), got, err, want, maxFact)
		}
	}
}

func TestFactHasBytesOfReleasedNodes(t *testing.T) {
	for _, n := range []uint64{0, 127, 128, 1 << 8, 1 << 16, 1 << 32, math.MaxUint64} {
		f := Fact{Kind: departure, Subject: strings.Repeat("s", 40), Version: n, Value: n}
		want := msgp.AppendString(msgp.AppendUint8(msgp.AppendArrayHeader(nil, factFields), uint8(f.Kind)), f.Subject)
		want = msgp.AppendString(msgp.AppendUint64(msgp.AppendUint64(want, n), n), "")
		got, err := AppendFact(nil, &f)
		if err != nil || !slices.Equal(got, want) {
			t.Errorf("got %x, %v; want %x", got, err, want)
		}
	}
}

func FuzzParseUpdate(f *testing.F) {
	seed := largestUpdate(1, 2, 3)
	f.Add(seed.encode())
	f.Add([]byte("\x97\x00\xa1n\x01\x02\x03\xdd\xff\xff\xff\xff"))
	f.Fuzz(func(t *testing.T, b []byte) {
		u, err := parseUpdate(b)
		if err != nil {
			return
		}
		again, err := parseUpdate(u.encode())
		if err != nil || !reflect.DeepEqual(again, u) {
			t.Errorf("%+v comes back as %+v, %v", u, again, err)
		}
	})
}
