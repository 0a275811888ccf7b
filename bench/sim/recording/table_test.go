package recording

import (
	"fmt"
	"reflect"
	"strings"
	"testing"
)

func TestTablesAndJSONLinesShareTheirFields(t *testing.T) {
	var table, lines strings.Builder
	table.WriteString("TS,Num Prefill Tokens,output_tokens,cached_tokens,Completion Start Time,end_time\n")
	lines.WriteString("\n") // aligns the line numbers, which serve as IDs
	for i := range 5 {
		start := 1_790_000_000.125 + 7.25*float64(i)
		fields := []any{start, 512 * (i + 1), 100, 512 * i, start + 0.5, start + 3}
		fmt.Fprintf(&table, "%f,%d,%d,%d,%f,%f\n", fields...)
		fmt.Fprintf(&lines, `{"ts":%f,"num_prefill_tokens":%d,"output_tokens":%d,"cached_tokens":%d,"completion_start_time":%f,"end_time":%f}`+"\n", fields...)
	}
	var got [][]*Line
	for _, text := range []string{table.String(), lines.String()} {
		r, err := read(strings.NewReader(text), 0, Options{})
		if err != nil {
			t.Fatal(err)
		}
		if l := r.Lines[2]; l.TTFT != 500 || l.Duration != 3000 || l.Cached != 1024 || !r.HasCachedTokens {
			t.Errorf("%s: %+v", r.Format, l)
		}
		got = append(got, r.Lines)
	}
	if !reflect.DeepEqual(got[0], got[1]) {
		t.Errorf("%+v differs from %+v", got[0][2], got[1][2])
	}
}
