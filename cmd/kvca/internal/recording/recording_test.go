package recording

import (
	"bytes"
	"compress/gzip"
	"strings"
	"testing"
	"time"

	"kvca/proxy/observe"
	"kvca/proxy/observe/tap"
	"kvca/state/chain"
)

// version1 must stay readable: a first turn, its follow-up, and a request that shares their first block.
const version1 = `{"timestamp":1000,"input_length":600,"output_length":200,"hash_ids":[4,7],"kvca_version":1,"request":1,"model":"m","units":[[1,6]],"cached_length":0,"duration_ms":500,"lost":2,"fleet":{"engines":2,"policy":"cost"}}
{"timestamp":2000,"input_length":1024,"output_length":200,"hash_ids":[4,9],"kvca_version":1,"request":2,"model":"m","units":[[1,6],[8,4]],"cached_length":800,"duration_ms":500,"after":1}
{"timestamp":3000,"input_length":600,"output_length":200,"hash_ids":[12,15],"kvca_version":1,"request":3,"model":"m","units":[[1,3],[12,3]],"cached_length":0,"duration_ms":500,"estimated":true}
`

func TestRequestsAreOrderedAndRenumbered(t *testing.T) {
	request := func(second, tokens, cached int64, blocks []uint64, marks ...chain.Mark) *tap.Request {
		return &tap.Request{
			Prompt: observe.Prompt{Chain: blocks, BlockSize: 1024, Bytes: 4 * tokens, Marks: marks}, Model: "m", Policy: "cost",
			Began: time.Duration(second) * time.Second, Duration: time.Second / 2, PromptTokens: tokens, CachedTokens: cached, OutputTokens: 200,
		}
	}
	end := chain.Mark{Bytes: 2400, Hash: 900}
	var out bytes.Buffer
	w := NewWriter(&out, func(string) Fleet { return Fleet{Engines: 2} })
	w.Add(map[string]*tap.Batch{
		"a":      {Cursor: tap.Cursor{Boot: "a"}, Now: 5 * time.Second, Requests: []*tap.Request{request(3, 600, -1, []uint64{101, 202}), request(1, 600, 0, []uint64{101, 102}, end)}},
		"older":  {Cursor: tap.Cursor{Boot: "b"}, Now: 65 * time.Second, Lost: 2, Requests: []*tap.Request{request(62, 1024, 800, []uint64{101, 102, 103}, end, chain.Mark{Bytes: 4090, Hash: 901})}},
		"silent": nil,
	}, 5*time.Second)
	if err := w.Flush(); err != nil || out.String() != version1 {
		t.Errorf("error %v, and the trace:\n%s", err, &out)
	}
}

func TestFilesAreReadOrRefusedByLine(t *testing.T) {
	var packed bytes.Buffer
	z := gzip.NewWriter(&packed)
	z.Write([]byte(version1))
	z.Close()
	edit := func(old, new string) string { return strings.Replace(version1, old, new, 1) }
	for name, c := range map[string]struct {
		text  string
		lines int
		says  string
	}{
		"whole":           {version1, 3, "lost 2 requests"},
		"from Windows":    {"\xef\xbb\xbf" + strings.ReplaceAll(version1, "\n", "\r\n\r\n"), 3, ""},
		"no last newline": {strings.TrimSpace(version1), 3, ""},
		"gzipped":         {packed.String(), 3, ""},
		"cut":             {version1[:len(version1)-20], 2, "cut off in line 3"},
		"gzipped and cut": {packed.String()[:packed.Len()-20], 2, "cut off in line 3"},
		"empty":           {"", 0, "empty"},
		"Mooncake's":      {`{"hash_ids":[]}`, 0, "line 1: want a file of kvca record"},
		"no JSON":         {edit(`"after":1`, "?"), 0, "line 2: want a request"},
		"a later version": {edit(`"kvca_version":1`, `"kvca_version":2`), 0, "line 1: kvca_version is 2"},
		"too many units":  {edit("[8,4]", "[8,18446744073709551615]"), 0, "line 2: units has"},
		"no fleet":        {edit("fleet", "other"), 0, `lacks "fleet"`},
	} {
		lines, said := 0, ""
		if r, err := Read(strings.NewReader(c.text), ""); err != nil {
			said = err.Error()
		} else {
			lines, said = len(r.Lines), strings.Join(r.Warnings, "; ")
		}
		if lines != c.lines || !strings.Contains(said, c.says) {
			t.Errorf("%s: %d lines and %q, want %d and %q", name, lines, said, c.lines, c.says)
		}
	}
}
