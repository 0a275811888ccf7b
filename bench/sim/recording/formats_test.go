package recording

import (
	"bytes"
	"compress/gzip"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"
	"unicode/utf16"

	"kvca/cmd/kvca/test/simtest/longtest"
)

// The same three requests in each format: at 0, 1.5 and 4 s, with 700, 1,200 and 300 prompt tokens.
// Where a format has prefixes, the second continues the first.
const (
	mooncakeFile = `{"timestamp": 0, "input_length": 700, "output_length": 10, "hash_ids": [0, 1]}
{"timestamp": 1500, "input_length": 1200, "output_length": 20, "hash_ids": [0, 2, 3]}
{"timestamp": 4000, "input_length": 300, "output_length": 30, "hash_ids": [4]}
`
	azureFile = `TIMESTAMP,ContextTokens,GeneratedTokens
2023-11-16 18:15:46.6805900,700,10
2023-11-16 18:15:48.1805900,1200,20
2023-11-16 18:15:50.6805900,300,30
`
	accessLogFile = `time=2027-01-15T00:00:00.000Z kept=sample method=POST endpoint=/v1/completions status=200 prompt_tokens=700 cached_tokens=0 output_tokens=10 duration=1
time=2027-01-15T00:00:01.500Z kept=sample method=POST endpoint=/v1/completions status=200 prompt_tokens=1200 cached_tokens=704 output_tokens=20 phase=follow-up
time=2027-01-15T00:00:04.000Z kept=sample method=POST endpoint=/v1/completions status=200 prompt_tokens=300 cached_tokens=0 output_tokens=30
`
	burstGPTFile = `Timestamp,Model,Request tokens,Response tokens,Total tokens,Log Type
5,ChatGPT,700,10,710,Conversation log
6.5,ChatGPT,1200,20,1220,Conversation log
7,GPT-4,50,5,55,API log
9,ChatGPT,300,30,330,API log
`
)

func bailianFile() (text string) {
	for i, q := range []struct {
		at                   float64
		input, output, first int
	}{{0.25, 700, 10, 0}, {1.75, 1200, 20, 0}, {4.25, 300, 30, 500}} {
		var ids []string
		for id := range (q.input + 15) / 16 {
			ids = append(ids, fmt.Sprint(q.first+id))
		}
		text += fmt.Sprintf(`{"chat_id":%d,"timestamp":%v,"input_length":%d,"output_length":%d,"hash_ids":[%s]}`+"\n", i, q.at, q.input, q.output, strings.Join(ids, ","))
	}
	return text
}

// logFile formats the three requests with a format string whose verbs are the Unix time in seconds,
// the messages, and the token counts.
func logFile(form string) string {
	first := fmt.Sprintf(`{"role":"user","content":%q}`, strings.Repeat("sea ", 700))
	second := first + fmt.Sprintf(`,{"role":"assistant","content":"yes"},{"role":"user","content":%q}`, strings.Repeat("sky ", 500))
	third := fmt.Sprintf(`{"role":"user","content":%q}`, strings.Repeat("sun ", 300))
	form += "\n"
	return fmt.Sprintf(form, "1700000000", first, 700, 10) + fmt.Sprintf(form, "1700000001.5", second, 1200, 20) + fmt.Sprintf(form, "1700000004", third, 300, 30)
}

const liteLLMLine = `{"call_type":"acompletion","startTime":%s,"model":"m","messages":[%s],"prompt_tokens":%d,"completion_tokens":%d}`

func gzipped(text string) string {
	var packed bytes.Buffer
	z := gzip.NewWriter(&packed)
	z.Write([]byte(text))
	z.Close()
	return packed.String()
}

// savings are the encodings and other variations with which people save a file.
var savings = map[string]func(string) string{
	"as it is":         func(s string) string { return s },
	"gzipped":          gzipped,
	"from Windows":     func(s string) string { return "\ufeff" + strings.ReplaceAll(s, "\n", "\r\n") },
	"from a Mac sheet": func(s string) string { return strings.ReplaceAll(s, "\n", "\r") },
	"blank lines":      func(s string) string { return "\n" + strings.ReplaceAll(s, "\n", "\n \n") },
	"no last newline":  strings.TrimSpace,
	"out of order": func(s string) string {
		lines := slices.Collect(strings.Lines(s))
		slices.Reverse(lines[len(lines)-3:])
		return strings.Join(lines, "")
	},
	"UTF-16": func(s string) string {
		var wide []byte
		for _, unit := range utf16.Encode([]rune("\ufeff" + s)) {
			wide = append(wide, byte(unit), byte(unit>>8))
		}
		return string(wide)
	},
}

func TestEachFormatIsReadHoweverItWasSaved(t *testing.T) {
	longtest.SkipIfShort(t)
	for name, c := range map[string]struct {
		text string
		// shared is the least number of tokens that the second request shares with the first.
		shared int
	}{
		"Mooncake":                   {mooncakeFile, 512},
		"Mooncake since 1970":        {strings.NewReplacer(`: 0, "in`, `: 1700000000000, "in`, ": 1500", ": 1700000001500", ": 4000", ": 1700000004000").Replace(mooncakeFile), 512},
		"Mooncake without ids":       {strings.ReplaceAll(mooncakeFile, "hash_ids", "other"), 0},
		"Bailian":                    {bailianFile(), 640},
		"Azure":                      {azureFile, 0},
		"Azure in a sheet":           {"My trace\n" + strings.ReplaceAll(azureFile, ",", ";"), 0},
		"BurstGPT":                   {burstGPTFile, 0},
		"Vidur":                      {"arrived_at,num_prefill_tokens,num_decode_tokens\n0.0,700,10\n1.5,1200,20\n4,300,30\n", 0},
		"Azure with a title of JSON": {"{}\n" + azureFile, 0},
		"access log of pods":         {strings.ReplaceAll(accessLogFile, "time=", "[pod/kvca-0/kvca] time="), 640},
		"LiteLLM in the journal":     {logFile("Jan 15 00:00:00 gw litellm[71]: " + liteLLMLine), 640},
		"access log":                 {accessLogFile, 640},
		"LiteLLM":                    {logFile(liteLLMLine), 640},
		"bodies":                     {logFile(`{"ts":%s,"body":{"model":"m","messages":[%s]},"response":{"usage":{"prompt_tokens":%d,"completion_tokens":%d}}}`), 640},
	} {
		for saving, save := range savings {
			r, err := read(strings.NewReader(save(c.text)), 0, Options{})
			if err != nil {
				t.Errorf("%s, %s: %v", name, saving, err)
				continue
			}
			got := ""
			for _, l := range r.Lines {
				got += fmt.Sprintf("%d:%d+%d ", l.Timestamp, l.Input, l.Output)
			}
			if got != "0:700+10 1500:1200+20 4000:300+30 " {
				t.Errorf("%s, %s: %s", name, saving, got)
				continue
			}
			second, third := sharedTokens(r.Lines[0], r.Lines[1]), sharedTokens(r.Lines[0], r.Lines[2])
			assumes := strings.Contains(strings.Join(r.Warnings, ""), "which prompts share a prefix")
			if second < c.shared || second > 2*c.shared || third != 0 || assumes != (c.shared == 0) {
				t.Errorf("%s, %s: %d and %d tokens are shared, want %d and 0; warnings %q", name, saving, second, third, c.shared, r.Warnings)
			}
		}
	}
}

func sharedTokens(a, b *Line) (tokens int) {
	one, other := a.Names(), b.Names()
	for i := 0; i < min(len(one), len(other)) && one[i] == other[i]; i++ {
		tokens += 128
	}
	return tokens
}

func TestAmbiguousInputIsRejectedWithItsLineNumber(t *testing.T) {
	inSeconds := strings.NewReplacer(": 1500", ": 1.5", ": 4000", ": 4").Replace(mooncakeFile)
	bareTimes := "time,input_tokens,output_tokens\n0,700,10\n1500,1200,20\n"
	for want, text := range map[string]string{
		"line 2: the time has a fraction":    inSeconds,
		`line 2: the time "0" may be in any`: bareTimes,
		`line 2: the time "16/11/2023`:       strings.ReplaceAll(azureFile, "2023-11-16", "16/11/2023"),
		"2 of 3 lines can't be read":         strings.NewReplacer("700", "seven", "1200", "1,200").Replace(azureFile),
		`line 3: ContextTokens is "1.200"`:   strings.Replace(azureFile, "1200", "1.200", 1),
		"line 3: hash_ids has 3 ids":         strings.Replace(mooncakeFile, "[4]", "[4, 5, 6]", 1),
		"line 1: one hash id may stand for":  `{"timestamp":0,"input_length":65,"output_length":1,"hash_ids":[1,2]}`,
		"line 1: it has no time":             `{"custom_id":"1","body":{"model":"m","messages":[{"role":"user","content":"hi"}]}}`,
		"line 1: want one whole JSON object": `[{"conversations":[]}]`,
		"line 1: the columns":                "timestamp,time,input_tokens,output_tokens\n",
		`"1,003" has a comma`:                "time;input_tokens;output_tokens\n1,003;700;10\n",
	} {
		if _, err := read(strings.NewReader(text), 0, Options{}); err == nil || !strings.Contains(err.Error(), want) {
			t.Errorf("want %q, got %v", want, err)
		}
	}
	for text, unit := range map[string]time.Duration{inSeconds: time.Second, bareTimes: time.Millisecond} {
		if r, err := read(strings.NewReader(text), 0, Options{TimeUnit: unit}); err != nil || r.Lines[1].Timestamp != 1500 {
			t.Errorf("with the unit %v: %v", unit, err)
		}
	}
}

func TestBodiesAreHashedAsTheGatewayHashesThem(t *testing.T) {
	for name, c := range map[string]struct {
		old, new string // in the second request
		shares   bool
	}{
		"another spelling": {`{"role":"user","content":"sea`, `{ "role": "user", "content": "\u0073ea`, true},
		"another sampling": {`"model"`, `"temperature":0.5,"model"`, true},
		"a salt":           {`"model"`, `"cache_salt":"tenant","model"`, false},
		"a system text":    {`"messages":[`, `"messages":[{"role":"system","content":"Be brief."},`, false},
	} {
		lines := slices.Collect(strings.Lines(logFile(liteLLMLine)))
		r, err := read(strings.NewReader(lines[0]+strings.Replace(lines[1], c.old, c.new, 1)), 0, Options{})
		if err != nil || (sharedTokens(r.Lines[0], r.Lines[1]) > 0) != c.shares {
			t.Errorf("%s: error %v, want sharing to be %v", name, err, c.shares)
		}
	}
}

func FuzzRead(f *testing.F) {
	for _, text := range []string{version1, mooncakeFile, azureFile, burstGPTFile, burstGPTSessions, accessLogFile, bailianFile(), logFile(liteLLMLine), exportCSV(spendRows(false))} {
		f.Add(text)
	}
	f.Fuzz(func(t *testing.T, text string) {
		r, err := read(strings.NewReader(text), 0, Options{})
		if err != nil || r.Sessions != nil {
			return
		}
		for i, l := range r.Lines {
			if l.Input < 1 || l.Output < 1 || i > 0 && l.Timestamp < r.Lines[i-1].Timestamp {
				t.Errorf("line %d is %+v", i, l)
			}
		}
	})
}
