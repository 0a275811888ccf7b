package prompt

import (
	"bytes"
	"encoding/json"
	"slices"
	"strings"
	"unicode"
)

// textSize is a lower bound on the size of a body's prompt. The gateway rejects requests by it, so
// it counts only the texts that every chat template renders. The length of the CBR would not do: it
// has reasoning that templates drop, and runs of spaces that are one token.
type textSize struct {
	// words counts a word as one token, and a long one as one for every 10 letters. English has
	// about 30 % more tokens than that.
	words int64
	chars int64
	// syllables counts the characters of Chinese and Japanese, which have no spaces. They are in no
	// word, and syllableTokens is their lower bound.
	syllables, syllableTokens int64
	// tokenIDs counts a prompt that lists its tokens by number, without the special ones that an
	// engine may leave out of its count.
	tokenIDs int64
	// reasoningChars is the length of the model's earlier reasoning, which an engine may count in
	// one turn and drop in the next.
	reasoningChars int64
	// asksForCut says that the client wants a long prompt to be truncated.
	asksForCut bool
}

const (
	maxLettersPerToken = 10
	maxCharsPerToken   = 6
	// maxHanPerToken is for Chinese characters. In ordinary text, the largest vocabularies have
	// under 2 in a token.
	maxHanPerToken = 3
	// maxKanaPerToken is for Japanese kana, of which those vocabularies have under 2.5 in a token.
	maxKanaPerToken = 4
	// maxRepeatedPhrase is the length of the longest such phrase whose repetitions count nothing. A
	// common phrase may be one token.
	maxRepeatedPhrase = 16
)

var (
	// promptMembers are the fields of a body that have its prompt.
	promptMembers = []string{"messages", "input", "prompt", "suffix", "system", "instructions", "tools"}
	// textMembers are the nested fields whose strings the model reads.
	textMembers = []string{"content", "text", "arguments", "output", "description"}
	// reasoningNames are the fields, and the types of items, that have reasoning.
	reasoningNames = []string{"reasoning", "reasoning_content", "thinking"}
)

// leastTokens is a count that the prompt has with any usual vocabulary.
func (s textSize) leastTokens() int64 {
	return min(s.words, (s.chars-s.syllables)/maxCharsPerToken) + s.syllableTokens + s.tokenIDs
}

// measureText reads a JSON body that the parser has accepted, which also bounds its depth.
// withTools is false if an engine may leave the tools out.
func measureText(body []byte, withTools bool) (size textSize) {
	r := textReader{json.NewDecoder(bytes.NewReader(body))}
	r.UseNumber()
	if r.next() != json.Delim('{') {
		return size
	}
	for name, ok := r.next().(string); ok; name, ok = r.next().(string) {
		first := r.next()
		value := r.measure(first, true)
		switch {
		case name == "truncate_prompt_tokens", name == "truncate", name == "truncation":
			size.asksForCut = size.asksForCut || first != nil && first != false && first != "disabled"
		case slices.Contains(promptMembers, name) && (withTools || name != "tools"):
			size.add(value)
		}
	}
	return size
}

func (s *textSize) add(other textSize) {
	s.words += other.words
	s.chars += other.chars
	s.syllables += other.syllables
	s.syllableTokens += other.syllableTokens
	s.tokenIDs += other.tokenIDs
	s.reasoningChars += other.reasoningChars
}

// asReasoning returns the size of the same text as reasoning.
func (s textSize) asReasoning() textSize {
	return textSize{reasoningChars: s.reasoningChars + s.chars}
}

type textReader struct{ *json.Decoder }

// next returns nil for null, and at the end.
func (r textReader) next() json.Token {
	token, _ := r.Token()
	return token
}

// measure reads the value that begins with a token. isText says whether a string there, or in a
// list there, is part of the prompt.
func (r textReader) measure(first json.Token, isText bool) (size textSize) {
	switch text, isString := first.(string); {
	case isString && isText:
		return measureString(text)
	case first == json.Delim('{'):
		return r.measureObject()
	case first == json.Delim('['):
		return r.measureList(isText)
	}
	return size
}

func (r textReader) measureList(isText bool) (size textSize) {
	var numbers int64
	for token, err := r.Token(); err == nil && token != json.Delim(']'); token, err = r.Token() {
		if _, isNumber := token.(json.Number); isNumber {
			numbers++
		}
		size.add(r.measure(token, isText))
	}
	size.tokenIDs += max(numbers-maxSpecialTokens, 0)
	return size
}

func (r textReader) measureObject() (size textSize) {
	isReasoning, isDeferred := false, false
	for name, ok := r.next().(string); ok; name, ok = r.next().(string) {
		first := r.next()
		switch text, _ := first.(string); {
		case name == "type" && slices.Contains(reasoningNames, text):
			isReasoning = true
		case name == "defer_loading" && first == true: // a tool that the model has to search for
			isDeferred = true
		case slices.Contains(reasoningNames, name):
			size.add(r.measure(first, true).asReasoning())
		default:
			size.add(r.measure(first, slices.Contains(textMembers, name)))
		}
	}
	size.tokenIDs = 0 // the numbers in a message or a tool are not tokens
	switch {
	case isDeferred:
		return textSize{}
	case isReasoning:
		return size.asReasoning()
	}
	return size
}

func measureString(text string) (size textSize) {
	if end := strings.LastIndex(text, "</think>"); end >= 0 {
		size.reasoningChars = int64(end)
		text = text[end:]
	}
	var letters int64
	endWord := func() {
		if letters > 0 {
			size.words += max(letters/maxLettersPerToken, 1)
		}
		letters = 0
	}
	var syllables syllableCounter
	var previous rune
	for _, c := range text {
		size.chars++
		switch {
		case !unicode.IsLetter(c) && !unicode.IsDigit(c) && !unicode.IsMark(c), syllables.add(c):
			endWord()
		case c != previous: // a long run of one letter has few tokens
			letters++
		}
		previous = c
	}
	endWord()
	size.syllables = syllables.all
	size.syllableTokens = syllables.han/maxHanPerToken + syllables.kana/maxKanaPerToken
	return size
}

// syllableCounter counts the characters of Chinese and Japanese.
type syllableCounter struct {
	all       int64
	han, kana int64 // without those that repeat a recent one
	recent    [maxRepeatedPhrase]rune
}

// add counts a letter, and reports whether it is such a character.
func (s *syllableCounter) add(c rune) bool {
	var count *int64
	switch {
	case c <= unicode.MaxLatin1:
		return false
	case unicode.Is(unicode.Han, c):
		count = &s.han
	// Unicode gives the long vowel mark no script.
	case unicode.In(c, unicode.Hiragana, unicode.Katakana), c == 'ー':
		count = &s.kana
	default:
		return false
	}
	if !slices.Contains(s.recent[:], c) {
		*count++
	}
	s.recent[s.all%maxRepeatedPhrase] = c
	s.all++
	return true
}
