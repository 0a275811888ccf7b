package printable

import "testing"

func TestLineKeepsTextAndEscapesControlSequences(t *testing.T) {
	for text, want := range map[string]string{
		"Qwen/Qwen3-8B, größer 大": "Qwen/Qwen3-8B, größer 大",
		"a\x1b[2J":                `a\u001b[2J`,
		"a\nb\tc":                 `a\u000ab\u0009c`,
		"a\xffb":                  "a\ufffdb",
		"a\u202eb\U000e0001":      `a\u202eb\udb40\udc01`,
	} {
		if got := Line(text); got != want {
			t.Errorf("%q becomes %q, want %q", text, got, want)
		}
	}
	if got := Lines("a\n\tb\r"); got != "a\n\tb"+`\u000d` {
		t.Errorf("got %q", got)
	}
}
