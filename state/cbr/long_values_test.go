package cbr

import (
	"fmt"
	"io"
	"strings"
	"testing"
)

func TestEncoderNotesTheLongestTopLevelValues(t *testing.T) {
	var e Encoder
	body, spans := `{"model":"m"`, map[int]Span{}
	for _, size := range []int{3, 10, 1, 7, 5, 9, 4, 8, 2, 6} {
		value := fmt.Sprintf(`{"a":%q}`, strings.Repeat("x", size*minLongValue))
		body += ` , "twice" : `
		spans[size] = Span{len(body), len(body) + len(value)}
		body += value
	}
	if _, err := e.Encode(Chat, []byte(body+" }"), nil, io.Discard); err != nil {
		t.Fatal(err)
	}
	long := e.LongValues()
	for size, span := range spans {
		if end := long.EndOf(span.Start); size > 2 && end != span.End || size <= 2 && end != 0 {
			t.Errorf("the value of size %d at %v ends at %d", size, span, end)
		}
	}
	if _, err := e.Encode(Chat, []byte(`{"model":"m"}`), nil, io.Discard); err != nil || e.LongValues() != (LongValues{}) {
		t.Errorf("the next body has %v, %v", e.LongValues(), err)
	}
}
