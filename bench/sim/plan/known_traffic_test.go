package plan

import (
	"encoding/csv"
	"encoding/json"
	"fmt"
	"math/rand/v2"
	"strings"
	"time"

	"kvca/bench/sim/recording"
)

const (
	// knownStart is a whole minute, in seconds since 1970.
	knownStart = 1_800_000_000
	// systemTokens is the length of the system prompt that all prompts of the known traffic share.
	systemTokens = 2048
)

// knownRequest is one request of the known traffic. Times are in seconds from knownStart.
type knownRequest struct {
	id                    int
	start, first, end     float64
	input, cached, output int
	// cutTo is how many bytes of each text a log keeps, 0 for all.
	cutTo int
}

// knownTraffic returns two minutes of questions that share one system prompt. They need several
// engines.
func knownTraffic() (all []knownRequest) {
	random := rand.New(rand.NewPCG(1, 2))
	for at := 0.0; at < 120; at += random.ExpFloat64() / 10 {
		q := knownRequest{id: len(all) + 1, start: at, input: systemTokens + 1000 + random.IntN(3000), cached: min(len(all), 1) * systemTokens, output: 20 + random.IntN(60)}
		q.first = at + 0.02 + float64(q.input-q.cached)/10_000
		q.end = q.first + 0.02*float64(q.output)
		all = append(all, q)
	}
	return all
}

func date(seconds float64, layout string) string {
	return time.Unix(knownStart, 0).Add(recording.Millis(1000 * seconds)).UTC().Format(layout)
}

func (q knownRequest) messages() string {
	text := func(word string, tokens int) string {
		whole := strings.Repeat(word, tokens)
		if q.cutTo > 0 {
			return whole[:q.cutTo]
		}
		return whole
	}
	return fmt.Sprintf(`[{"role":"system","content":"%s"},{"role":"user","content":"%s"}]`, text("sea ", systemTokens), text(fmt.Sprintf("%04d", q.id), q.input-systemTokens))
}

func (q knownRequest) hashIDs(blockTokens int) string {
	ids := make([]int, (q.input+blockTokens-1)/blockTokens)
	for i := range ids {
		ids[i] = i
		if i >= systemTokens/blockTokens {
			ids[i] += 1000 * q.id
		}
	}
	text, _ := json.Marshal(ids)
	return string(text)
}

func csvRow(cells ...any) string {
	var texts []string
	for _, cell := range cells {
		texts = append(texts, fmt.Sprint(cell))
	}
	var row strings.Builder
	csv.NewWriter(&row).WriteAll([][]string{texts})
	return strings.TrimSuffix(row.String(), "\n")
}

// fileFormat writes the known traffic in one file format. A table has a header, and ends with a
// column that no plan needs.
type fileFormat struct {
	name, header string
	line         func(q knownRequest) string
	// blind means that the format can't show which prompts share a prefix.
	blind bool
}

const sqlDate = "2006-01-02 15:04:05.000"

var fileFormats = []fileFormat{
	{name: "recording", line: func(q knownRequest) string {
		const shared = systemTokens / 128
		text, _ := json.Marshal(recording.Line{
			Version: recording.Version, ID: uint64(q.id), Model: "m", Timestamp: int64(1000 * q.start), Input: q.input, Cached: q.cached, Output: q.output,
			Units: []recording.Run{{1, shared}, {uint64(1000 * q.id), uint64(recording.Units(q.input+q.output) - shared)}},
			TTFT:  1000 * (q.first - q.start), Duration: 1000 * (q.end - q.start), Fleet: &recording.Fleet{Engines: 4, Policy: "cost", WithUnanswered: true},
		})
		return string(text)
	}},
	{name: "access log", line: func(q knownRequest) string {
		return fmt.Sprintf(`{"time":%q,"kept":"sample","request_id":"r%d","method":"POST","endpoint":"/v1/chat/completions","status":200,"streamed":true,`+
			`"prompt_tokens":%d,"cached_tokens":%d,"output_tokens":%d,"first_byte":%.3f,"duration":%.3f}`,
			date(q.start, time.RFC3339Nano), q.id, q.input, q.cached, q.output, q.first-q.start, q.end-q.start)
	}},
	{name: "access log as text", line: func(q knownRequest) string {
		return fmt.Sprintf(`time=%s kept=sample request_id=r%d method=POST endpoint=/v1/chat/completions status=200 prompt_tokens=%d cached_tokens=%d output_tokens=%d duration=%.3f`,
			date(q.start, time.RFC3339Nano), q.id, q.input, q.cached, q.output, q.end-q.start)
	}},
	{name: "LiteLLM", line: func(q knownRequest) string {
		return fmt.Sprintf(`{"id":"r%d","startTime":%.3f,"completionStartTime":%.3f,"endTime":%.3f,"messages":%s,`+
			`"response":{"usage":{"prompt_tokens":%d,"completion_tokens":%d,"prompt_tokens_details":{"cached_tokens":%d}}}}`,
			q.id, knownStart+q.start, knownStart+q.first, knownStart+q.end, q.messages(), q.input, q.output, q.cached)
	}},
	{name: "spend log", header: "request_id,startTime,completionStartTime,endTime,prompt_tokens,completion_tokens,model_group,metadata,messages,note", line: func(q knownRequest) string {
		return csvRow(q.id, date(q.start, sqlDate), date(q.first, sqlDate), date(q.end, sqlDate), q.input, q.output, "m",
			fmt.Sprintf(`{"usage_object":{"prompt_tokens_details":{"cached_tokens":%d}}}`, q.cached), q.messages(), "")
	}},
	{name: "Mooncake", line: func(q knownRequest) string {
		return fmt.Sprintf(`{"timestamp":%.0f,"input_length":%d,"output_length":%d,"hash_ids":%s}`, 1000*q.start, q.input, q.output, q.hashIDs(512))
	}},
	{name: "Bailian", line: func(q knownRequest) string {
		return fmt.Sprintf(`{"chat_id":%d,"timestamp":%.3f,"input_length":%d,"output_length":%d,"hash_ids":%s}`, q.id, q.start, q.input, q.output, q.hashIDs(16))
	}},
	{name: "Azure", blind: true, header: "TIMESTAMP,ContextTokens,GeneratedTokens,Note", line: func(q knownRequest) string {
		return csvRow(date(q.start, sqlDate), q.input, q.output, "")
	}},
	{name: "BurstGPT", blind: true, header: "Timestamp,Model,Request tokens,Response tokens,Log Type", line: func(q knownRequest) string {
		return csvRow(int(q.start), "m", q.input, q.output, "")
	}},
	{name: "Vidur", blind: true, header: "arrived_at,num_prefill_tokens,num_decode_tokens,note", line: func(q knownRequest) string {
		return csvRow(q.start, q.input, q.output, "")
	}},
}
