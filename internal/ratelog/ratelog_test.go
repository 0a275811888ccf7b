package ratelog

import (
	"slices"
	"strconv"
	"testing"
	"time"
)

var start = time.Unix(1e9, 0)

func TestAKeyIsAllowedAgainAfterItsInterval(t *testing.T) {
	l := Limiter{Every: time.Minute}
	got := []bool{l.Allow("a", start), l.Allow("b", start), l.Allow("a", start.Add(59*time.Second)), l.Allow("a", start.Add(time.Minute))}
	if want := []bool{true, true, false, true}; !slices.Equal(got, want) {
		t.Errorf("allowed %v, want %v", got, want)
	}
}

func TestWithoutAnIntervalAKeyWaitsForForget(t *testing.T) {
	var l Limiter
	l.Allow("a", start)
	later := start.Add(time.Hour)
	if l.Allow("a", later) {
		t.Error("allowed twice")
	}
	if l.Forget("a"); !l.Allow("a", later) {
		t.Error("not allowed after Forget")
	}
}

func TestAFloodOfKeysIsBoundedInLinesAndMemory(t *testing.T) {
	l, lines := Limiter{Burst: 20}, 0
	for i := range 10_001 {
		if l.Allow(strconv.Itoa(i), start.Add(time.Duration(i)*time.Second)) {
			lines++
		}
	}
	if lines != 20+2000 || len(l.logged) > maxKeys {
		t.Errorf("%d lines and %d keys, want 2020 and at most %d", lines, len(l.logged), maxKeys)
	}
}
