package tokenizer

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"

	"pgregory.net/rapid"

	"kvca/proxy/kvindex/memo"
)

func message(i int) string {
	return strings.Repeat(fmt.Sprintf("the user's words %d ", i), 10) + "<|end|>"
}

func TestNextTurnTokenizesItsLastMessageOnly(t *testing.T) {
	tok, fresh := small(t), small(t)
	before := message(1) + message(2) + message(3)
	if _, err := tok.Append(nil, before, false, ""); err != nil {
		t.Fatal(err)
	}
	var seen []string
	steps := tok.steps
	tok.steps = append([]step{func(piece string, part func(string)) error {
		seen = append(seen, piece)
		part(piece)
		return nil
	}}, steps...)
	got, err := tok.Append(nil, before+message(4), false, "")
	if err != nil {
		t.Fatal(err)
	}
	if want := strings.TrimSuffix(message(4), "<|end|>"); len(seen) != 1 || seen[0] != want {
		t.Errorf("tokenized %q, want the last message only", seen)
	}
	if want, _ := fresh.Append(nil, before+message(4), false, ""); !slices.Equal(got, want) {
		t.Errorf("got %v, want %v", got, want)
	}
}

func TestPieceThatFailedIsNotCached(t *testing.T) {
	tok := small(t)
	steps, failed := tok.steps, errors.New("took too long")
	tok.steps = []step{func(string, func(string)) error { return failed }}
	if _, err := tok.Append(nil, message(1), false, ""); !errors.Is(err, failed) {
		t.Fatalf("got %v, want %v", err, failed)
	}
	tok.steps = steps
	got, err := tok.Append(nil, message(1), false, "")
	if want, _ := small(t).Append(nil, message(1), false, ""); err != nil || !slices.Equal(got, want) {
		t.Errorf("got %v, %v, want %v", got, err, want)
	}
}

// Whatever the cache holds or evicts, the tokens must equal those from a tokenizer without a cache.
func TestCachedPiecesChangeNoToken(t *testing.T) {
	const limit = 4 << 10
	tok, forgetful := small(t), small(t)
	forgetful.pieces = memo.New[[]uint32](0)
	rapid.Check(t, func(t *rapid.T) {
		tok.pieces = memo.New[[]uint32](limit)
		for range rapid.IntRange(1, 10).Draw(t, "prompts") {
			var text strings.Builder
			for range rapid.IntRange(0, 6).Draw(t, "messages") {
				text.WriteString(message(rapid.IntRange(0, 20).Draw(t, "message")))
				text.WriteString(rapid.SampledFrom([]string{"", " ", "<strip> ", "word", "é!", strings.Repeat("a b ", 120)}).Draw(t, "between"))
			}
			got, err := tok.Append(nil, text.String(), false, "")
			want, _ := forgetful.Append(nil, text.String(), false, "")
			if err != nil || !slices.Equal(got, want) {
				t.Fatalf("%q: got %v, %v, want %v", text.String(), got, err, want)
			}
		}
	})
}

func TestWholeWordsAreThoseThatMergeIntoOneToken(t *testing.T) {
	b := small(t).bpe
	rapid.Check(t, func(t *rapid.T) {
		word := strings.Join(rapid.SliceOfN(rapid.SampledFrom([]string{" ", "the", "user", "t", "e", "in", "\x00", "é"}), 1, 6).Draw(t, "word"), "")
		if got, want := b.appendWords(nil, []string{word}), b.merge(nil, word); !slices.Equal(got, want) {
			t.Fatalf("%q: got %v, want %v", word, got, want)
		}
	})
}

func TestPackedWordHasEachByteAndTheLength(t *testing.T) {
	seen := map[wholeWord]string{}
	for n := 1; n <= maxWholeWord; n++ {
		for pattern := range 1 << n {
			word := make([]byte, n)
			for i := range word {
				word[i] = byte(pattern >> i & 1)
			}
			head, tail := packWord(string(word))
			if other, ok := seen[wholeWord{head: head, tail: tail}]; ok {
				t.Fatalf("%q and %q are packed alike", word, other)
			}
			seen[wholeWord{head: head, tail: tail}] = string(word)
		}
	}
}

func TestPiecesAreSharedOnlyWithinASalt(t *testing.T) {
	tok, text := small(t), strings.Repeat("a b ", 100)
	wrong := []uint32{7}
	tok.pieces.Add(memo.KeyOf(text).Within(memo.KeyOf("a")), wrong, 4)
	for salt, want := range map[string]bool{"a": true, "b": false, "": false} {
		if ids, _ := tok.Append(nil, text, false, salt); slices.Equal(ids, wrong) != want {
			t.Errorf("salt %q finds the piece: %v, want %v", salt, !want, want)
		}
	}
}
