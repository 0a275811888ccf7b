package prompt

import "testing"

func TestMostTokensFollowsTheKindOfText(t *testing.T) {
	for text, want := range map[string]int64{
		"":             0,
		"the cat":      2,
		"understand":   4,
		"getUserId":    4,
		"1250 37":      7,
		`"},{"`:        3,
		"        x":    3,
		"日本語":          6,
		`\u65e5\u672c`: 4,
		`\u0434\u0430`: 2,
		`\u`:           2,
	} {
		if got := mostTokens([]byte(text)); got != want {
			t.Errorf("%q: got %d, want %d", text, got, want)
		}
	}
}
