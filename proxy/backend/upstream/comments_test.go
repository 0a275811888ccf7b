package upstream

import (
	"strings"
	"testing"
)

func TestCommentFilterFindsDataAcrossReads(t *testing.T) {
	for pieces, want := range map[string]string{
		": ping\n\n|: ping\r\n\r\n":           "--",
		": pi|ng\n|\n|data: 1\n\n":            "---d",
		"data: {\"a\"|:1}\n\n|: ping\n\n":     "dd-",
		"data: 1\n\n: pi|ng\n\n|da|ta: 2\n\n": "d-dd",
		": ping\r\r|data: 1\r\r|: ping\r\r":   "-d-",
		": ping\n\ndata: 1\n\n|":              "d-",
	} {
		f, got := atLineStart, ""
		for piece := range strings.SplitSeq(pieces, "|") {
			got += map[bool]string{true: "d", false: "-"}[f.hasData([]byte(piece))]
		}
		if got != want {
			t.Errorf("%q: %s, want %s", pieces, got, want)
		}
	}
	if f := noEventStream; !f.hasData([]byte(":\n")) {
		t.Error("an answer that is no event stream has comments")
	}
}
