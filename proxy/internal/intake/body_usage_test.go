package intake

import (
	"bytes"
	"testing"
)

func TestAskingForUsageCopiesOnlyAFullBuffer(t *testing.T) {
	for size, wantCopy := range map[int]bool{100: false, minBuffer: true, 2 * maxPooledBuffer: false} {
		body := Body{budget: &bodyBudget{limit: 1 << 30}}
		if err := body.grow(int64(size)); err != nil {
			t.Fatal(err)
		}
		body.Data = append(append(*body.buf, bytes.Repeat([]byte(" "), size-7)...), `{"a":1}`...)
		first := &body.Data[0]
		if !body.AskForUsage(false, false) || !bytes.HasSuffix(body.Data, []byte(`{"a":1,"stream_options":{"include_usage":true}}`)) {
			t.Errorf("%d bytes end in %q", size, bytes.TrimSpace(body.Data))
		}
		if copied := first != &body.Data[0]; copied != wantCopy {
			t.Errorf("%d bytes: copied %t", size, copied)
		}
		body.Release()
		if used := body.budget.used.Load(); used != 0 {
			t.Errorf("%d bytes stay booked", used)
		}
	}
}
