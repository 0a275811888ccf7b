package answer

import "bytes"

const (
	// maxRepeatedBytes is the length of the longest token whose repetition is found. Special tokens
	// have up to 30 bytes.
	maxRepeatedBytes = 32
	// minRepeats is how often a token must come to count as repeated.
	minRepeats = 8
	// minRepeatedText is the shortest text that is judged, in bytes. "10000000" and "--------" are
	// ordinary short responses.
	minRepeatedText = 16
)

// textSample is the beginning of a response's generated text, as it is written in the JSON.
type textSample struct {
	text [minRepeats * maxRepeatedBytes]byte
	size int
}

func (s *textSample) add(text []byte) {
	if s.size < len(s.text) {
		s.size += copy(s.text[s.size:], text)
	}
}

// RepeatsOneToken reports whether the generated text is one short string over and over, such as
// "!!!!" or "<unk><unk>". An engine writes that when its scores have become NaN. Only the first 256
// bytes are compared.
func (w *Scanner) RepeatsOneToken() bool {
	text := w.sample.text[:w.sample.size]
	if len(text) < minRepeatedText {
		return false
	}
	for period := 1; period <= len(text)/minRepeats; period++ {
		if text[0] == text[period] && bytes.Equal(text[period:], text[:len(text)-period]) {
			return true
		}
	}
	return false
}
