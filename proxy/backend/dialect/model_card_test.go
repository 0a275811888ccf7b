package dialect

import (
	"strings"
	"testing"
)

func TestNamesOfOneModelHaveOneMainName(t *testing.T) {
	// "|" separates engines, and a model card is NAME:ROOT or NAME:ROOT:PARENT. Each row has the
	// expected main names of a, b and c.
	for fleet, want := range map[string]string{
		"b:x a:x c:y":           "bbc",
		"a:x b:x | b:x a:x":     "aac",
		"a:x b:x | a:y b:y":     "aac", // new weights are rolled out
		"b:x a:x | a:x":         "aac", // a new name is rolled out
		"a:x b:x | c:x b:x a:x": "aaa",
		"a:x | b:x":             "abc", // containers mount different models at one path
		"c:x a:x | c:y b:y":     "abc",
		"a:x b:x:a c:x:a":       "abc",
		"a: b:":                 "abc",
	} {
		var s ServedNames
		for engine := range strings.SplitSeq(fleet, "|") {
			var cards []ModelCard
			for card := range strings.FieldsSeq(engine) {
				parts := strings.Split(card+":", ":")
				cards = append(cards, ModelCard{ID: parts[0], Root: parts[1], Parent: parts[2]})
			}
			s.AddEngine(cards)
		}
		if got := s.MainName("a") + s.MainName("b") + s.MainName("c"); got != want {
			t.Errorf("%s: got %s, want %s", fleet, got, want)
		}
	}
}
