package prefixchange

import (
	"bytes"
	"fmt"
	"io"
	"math/rand/v2"
	"strings"
	"testing"

	"kvca/state/cbr"
)

const (
	firstTurn  = `{"role":"user","content":"hello"}`
	secondTurn = firstTurn + `,{"role":"assistant","content":"yes"},{"role":"user","content":"go on"}`
	chatForm   = `"messages":[{"role":"system","content":"It is %s. Be kind."},%s]`
)

func outline(t testing.TB, endpoint cbr.Endpoint, form, variable, messages string) *cbr.Outline {
	t.Helper()
	e := cbr.New()
	if _, err := e.Encode(endpoint, fmt.Appendf(nil, `{"model":"m",`+form+`}`, variable, messages), nil, io.Discard); err != nil {
		t.Fatal(err)
	}
	return new(e.TakeOutline())
}

func TestChangeIsLocatedInEveryAPI(t *testing.T) {
	for _, c := range []struct {
		endpoint   cbr.Endpoint
		form, want string
	}{
		{cbr.Chat, chatForm, "byte 9 of the system text"},
		{cbr.Chat, `"messages":[{"role":"system","content":"ab"},{"role":"developer","content":"%s"},%s]`, "byte 5 of the system text"},
		{cbr.Chat, `"tools":[{"a":[1]},{"b":"%s"},{}],"messages":[%s]`, "tool 2"},
		{cbr.Messages, `"system":[{"type":"text","text":"a\n"},{"type":"text","text":"%s"}],"messages":[%s]`, "byte 5 of the system text"},
		{cbr.Responses, `"instructions":"%s","input":[%s]`, "byte 3 of the system text"},
	} {
		d := New()
		first, second := outline(t, c.endpoint, c.form, "9:01", firstTurn), outline(t, c.endpoint, c.form, "9:02", secondTurn)
		d.Observe(1, first)
		before, got, after := d.Peek(1, second), d.Observe(1, second), d.Peek(1, second)
		if got.Where != c.want || got.LostBytes <= len(first.Messages) || before != got || after != got {
			t.Errorf("%s: found %+v, peeked %+v and %+v; want %s", c.form, got, before, after, c.want)
		}
		if again := d.Observe(1, second); again != (Change{}) {
			t.Errorf("%s: a retry counts as %+v", c.form, again)
		}
	}
}

func TestUnrelatedRequestsAreNotReportedAsAChange(t *testing.T) {
	for name, turns := range map[string][][2]string{
		"a clean conversation": {{"a", firstTurn}, {"a", secondTurn}},
		"two that open alike":  {{"a", firstTurn}, {"b", firstTurn}, {"a", secondTurn}},
		"another history":      {{"a", secondTurn}, {"b", strings.Replace(secondTurn, "yes", "no", 1) + "," + firstTurn}},
	} {
		d := New()
		for _, turn := range turns {
			if got := d.Observe(1, outline(t, cbr.Chat, chatForm, turn[0], turn[1])); got != (Change{}) {
				t.Errorf("%s: found %+v", name, got)
			}
		}
	}
}

// randomText returns n random letters, determined by the seed.
func randomText(seed uint64, n int) string {
	r, text := rand.New(rand.NewPCG(seed, 1)), make([]byte, n)
	for i := range text {
		text[i] = byte('a' + r.IntN(26))
	}
	return string(text)
}

const systemForm = `"messages":[{"role":"system","content":"%s"},%s]`

func TestOnlyRepeatedTextCountsAsLost(t *testing.T) {
	rules, documents, others := randomText(1, 4000), randomText(2, 8000), randomText(3, 9000)
	for name, c := range map[string]struct {
		before, after  string
		lost, replaced int
	}{
		"a time stamp":                     {"9:59" + rules, "10:00" + rules, 4000, 0},
		"a time stamp at each end":         {"9:59" + rules + "9:59", "10:00" + rules + "10:00", 4000, 0},
		"other documents behind the rules": {rules + documents, rules + others, 0, 9000},
		"other documents before the rules": {documents + rules, others + rules, 4000, 9000},
	} {
		d := New()
		d.Observe(1, outline(t, cbr.Chat, systemForm, c.before, firstTurn))
		got := d.Observe(1, outline(t, cbr.Chat, systemForm, c.after, secondTurn))
		isNear := func(got, want int) bool { return max(got-want, want-got) < 150 }
		if got.Where == "" || !isNear(got.LostBytes, c.lost) || !isNear(got.ReplacedBytes, c.replaced) {
			t.Errorf("%s: found %+v, want about %d bytes lost and %d replaced", name, got, c.lost, c.replaced)
		}
	}
}

func TestSingleQuestionsAreComparedWithinTheirScope(t *testing.T) {
	rules, closing := randomText(1, 4000), randomText(2, 300)
	for name, c := range map[string]struct {
		systems []string
		scope   uint64 // of the last question
		want    string
	}{
		"a time stamp":        {[]string{"9:01" + rules, "9:02" + rules}, 7, "byte 3 of the system text"},
		"another tenant":      {[]string{"9:01" + rules, "9:02" + rules}, 8, ""},
		"a text seen before":  {[]string{"Ann" + rules, "Bob" + rules, "Ann" + rules}, 7, ""},
		"a short common end":  {[]string{rules + closing, randomText(3, 4000) + closing}, 7, ""},
		"a change at the end": {[]string{rules + "9:01", rules + "9:02"}, 7, ""},
	} {
		d, last := New(), len(c.systems)-1
		for i, system := range c.systems[:last] {
			d.ObserveInScope(7, uint64(100+i), outline(t, cbr.Chat, systemForm, system, firstTurn))
		}
		if got, _ := d.ObserveInScope(c.scope, 1, outline(t, cbr.Chat, systemForm, c.systems[last], firstTurn)); got.Where != c.want {
			t.Errorf("%s: found %+v, want %q", name, got, c.want)
		}
	}
}

func TestPeekingCannotSpellOutAText(t *testing.T) {
	d, answers := New(), 0
	d.Observe(1, outline(t, cbr.Chat, chatForm, "secret", firstTurn))
	for guess := 'a'; guess <= 'z'; guess++ {
		if d.Peek(1, outline(t, cbr.Chat, chatForm, string(guess), secondTurn)).Where != "" {
			answers++
		}
	}
	if answers != maxPeeks {
		t.Errorf("%d guesses were answered, want %d", answers, maxPeeks)
	}
}

// BenchmarkObserve has first turns whose system text of 8 kB is the same each time, or begins with
// a new time stamp.
func BenchmarkObserve(b *testing.B) {
	for name, stampBytes := range map[string]int{"same": 0, "stamp": 8} {
		b.Run(name, func(b *testing.B) {
			d, o, n := New(), outline(b, cbr.Chat, systemForm, randomText(1, 8000), firstTurn), uint64(0)
			stamp := o.Head[2].Encoded[100:][:stampBytes]
			b.ReportAllocs()
			for b.Loop() {
				n++
				for i := range stamp {
					stamp[i] = 'a' + byte(n>>(4*i)%16)
				}
				d.ObserveInScope(1, n, o)
			}
		})
	}
}

func TestRingNeverReturnsAnOverwrittenText(t *testing.T) {
	var ring textRing
	random, texts := rand.New(rand.NewPCG(1, 2)), [][]byte{nil}
	for i := 1; i < 200; i++ {
		texts = append(texts, bytes.Repeat([]byte{byte(i)}, 1+random.IntN(maxTextBytes)))
		ring.put(uint64(i), texts[i])
		for k, want := range texts {
			if got := ring.get(uint64(k)); !bytes.Equal(got, want) && (got != nil || i-k < 30) {
				t.Fatalf("after %d texts, text %d reads as %d other bytes", i, k, len(got))
			}
		}
	}
}
