package load

import (
	"bytes"
	"encoding/json"
	"testing"

	"kvca/cmd/kvca/test/simtest/longtest"
)

func bodyOf(request []byte) []byte {
	_, body, _ := bytes.Cut(request, []byte("\r\n\r\n"))
	return body
}

func TestGrowingConversationsGoOnInTheNextLoop(t *testing.T) {
	longtest.SkipIfShort(t)
	for _, n := range []int{2 << 10, 32 << 10, 400_000} {
		requests := Growing("m", n, false, 1, 1)
		var previous []byte
		total := 0
		for turn := range growingTurns {
			body := bodyOf(requests()())
			if !json.Valid(body) || !bytes.HasPrefix(body, bytes.TrimSuffix(previous, []byte("]}"))) || len(body) <= len(previous) {
				t.Fatalf("%d bytes: turn %d does not continue the one before", n, turn)
			}
			previous = body
			total += len(body)
		}
		if mean := total / growingTurns; mean < n*95/100 || mean > n*105/100 {
			t.Errorf("the mean prompt has %d bytes, want about %d", mean, n)
		}
		if body := bodyOf(requests()()); len(body) > n*6/10 || bytes.Equal(body[:512], previous[:512]) {
			t.Errorf("%d bytes: the next conversation does not start anew: %.200s", n, body)
		}
	}
}

func TestNewChatsShareNoBlock(t *testing.T) {
	next := NewChats(Chat("m", 32<<10, true, 1))()
	first := bytes.Clone(bodyOf(next()))
	if second := bodyOf(next()); !json.Valid(second) || bytes.Equal(first[:512], second[:512]) {
		t.Errorf("%.200s follows %.200s", second, first)
	}
}
