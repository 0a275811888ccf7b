package answer

import "testing"

func BenchmarkScanChoice(b *testing.B) {
	chunk := []byte(`{"id":"chatcmpl-8a1f0c2d9b7e4f36","object":"chat.completion.chunk","created":1790000000,"model":"Qwen/Qwen3-32B",` +
		`"choices":[{"index":0,"delta":{"content":" harbour"},"logprobs":null,"finish_reason":null,"token_ids":null}]}`)
	var end streamEnd
	b.ReportAllocs()
	for b.Loop() {
		end.scanChoice(chunk)
	}
}
