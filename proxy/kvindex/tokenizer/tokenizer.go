package tokenizer

import (
	"bytes"
	"fmt"
	"slices"
	"strings"
	"unicode/utf8"

	"github.com/go-json-experiment/json"
	"github.com/go-json-experiment/json/jsontext"
	"golang.org/x/text/unicode/norm"

	"kvca/internal/filewatch"
	"kvca/proxy/kvindex/memo"
)

// MaxFile is how large a tokenizer.json may be, in bytes.
const MaxFile = 64 << 20

const (
	// maxPieceBytes bounds the tokens that are remembered of pieces.
	maxPieceBytes = 32 << 20
	// minPiece is the shortest piece that is worth remembering, in bytes.
	minPiece = 64
)

// Tokenizer is one model's tokenizer.
type Tokenizer struct {
	raw        matcher // added tokens looked for in the text as it came
	normalized matcher // and those looked for after normalization
	normalize  func(string) string
	steps      []step
	bpe        *bpe
	pieces     *memo.Cache[[]uint32]
	before     []uint32 // what a template puts around a text that stands alone
	after      []uint32
	size       int
}

// Load reads a tokenizer.json.
func Load(path string) (*Tokenizer, error) {
	data, err := filewatch.Read(path, MaxFile)
	if err != nil {
		return nil, err
	}
	t, err := Read(data)
	if err != nil {
		return nil, fmt.Errorf("tokenizer %s: %w", path, err)
	}
	return t, nil
}

// Vocabulary is one more than the highest token id.
func (t *Tokenizer) Vocabulary() int { return t.size }

// Append appends the tokens of text to dst. Special tokens that are spelled out in the text are
// recognized. addSpecial also adds those that the model wants around a text, such as Llama's
// <|begin_of_text|>. The only error is a split pattern that took too long on this text, and dst is
// then returned unchanged. Only texts with the same cache salt share remembered pieces.
func (t *Tokenizer) Append(dst []uint32, text string, addSpecial bool, salt string) ([]uint32, error) {
	if !utf8.ValidString(text) {
		text = strings.ToValidUTF8(text, "\uFFFD")
	}
	start := len(dst)
	if addSpecial {
		dst = append(dst, t.before...)
	}
	run := encoding{t: t, dst: dst, scope: memo.KeyOf(salt)}
	t.raw.cut(text, run.plain, run.token)
	if run.err != nil {
		return dst[:start], run.err
	}
	if addSpecial {
		run.dst = append(run.dst, t.after...)
	}
	return run.dst, nil
}

// encoding is one call of Append.
type encoding struct {
	t     *Tokenizer
	dst   []uint32
	scope memo.Key
	err   error

	batch   [wordBatch]string
	batched int
}

func (e *encoding) token(id uint32) { e.dst = append(e.dst, id) }

// plain encodes a piece: what is between added tokens of the text as it came. A template marks each
// message by added tokens, so a next turn repeats all pieces but its last, and only that is
// tokenized again.
func (e *encoding) plain(text string) {
	if len(text) < minPiece {
		e.tokenize(text)
		return
	}
	key := memo.KeyOf(text).Within(e.scope)
	if ids, ok := e.t.pieces.Get(key); ok {
		e.dst = append(e.dst, ids...)
		return
	}
	start := len(e.dst)
	e.tokenize(text)
	if e.err == nil {
		ids := slices.Clone(e.dst[start:])
		e.t.pieces.Add(key, ids, 4*cap(ids))
	}
}

func (e *encoding) tokenize(text string) { e.t.normalized.cut(e.t.normalize(text), e.words, e.token) }

// words encodes normalized text without added tokens.
func (e *encoding) words(text string) {
	e.split(text, 0)
	e.flushWords()
}

// split sends a piece through the steps from n on, and what comes out of the last
// one to the merges.
func (e *encoding) split(piece string, n int) {
	if e.err != nil || piece == "" {
		return
	}
	if n == len(e.t.steps) {
		e.word(piece)
		return
	}
	next := e.word // saves a call for each word
	if n+1 < len(e.t.steps) {
		next = func(part string) { e.split(part, n+1) }
	}
	if err := e.t.steps[n](piece, next); e.err == nil {
		e.err = err
	}
}

// word queues a word. Its tokens are appended with the rest of its batch.
func (e *encoding) word(word string) {
	if word == "" {
		return
	}
	e.batch[e.batched] = word
	e.batched++
	if e.batched == wordBatch {
		e.flushWords()
	}
}

func (e *encoding) flushWords() {
	e.dst = e.t.bpe.appendWords(e.dst, e.batch[:e.batched])
	e.batched = 0
}

// Special are the tokens that addSpecial adds.
func (t *Tokenizer) Special() []uint32 { return append(append([]uint32(nil), t.before...), t.after...) }

// file is a tokenizer.json, as far as encoding needs it.
type file struct {
	AddedTokens   []addedToken   `json:"added_tokens"`
	Normalizer    jsontext.Value `json:"normalizer"`
	PreTokenizer  jsontext.Value `json:"pre_tokenizer"`
	PostProcessor jsontext.Value `json:"post_processor"`
	Model         model          `json:"model"`
}

type model struct {
	Type         string         `json:"type"`
	Dropout      *float64       `json:"dropout"`
	Prefix       *string        `json:"continuing_subword_prefix"`
	Suffix       *string        `json:"end_of_word_suffix"`
	ByteFallback bool           `json:"byte_fallback"`
	IgnoreMerges bool           `json:"ignore_merges"`
	Vocab        jsontext.Value `json:"vocab"`
	Merges       []merge        `json:"merges"`
}

// merge is a pair of tokens by name: an array of two, or in older files both in one
// string with a space between.
type merge [2]string

// UnmarshalJSONFrom implements json.UnmarshalerFrom.
func (m *merge) UnmarshalJSONFrom(d *jsontext.Decoder) error {
	if d.PeekKind() == '[' {
		return json.UnmarshalDecode(d, (*[2]string)(m))
	}
	token, err := d.ReadToken()
	if err != nil {
		return err
	}
	left, right, ok := strings.Cut(token.String(), " ")
	if token.Kind() != '"' || !ok || strings.Contains(right, " ") {
		return fmt.Errorf("merge %q: want two tokens with a space between", token.String())
	}
	*m = merge{left, right}
	return nil
}

// supported says what keeps the model from being encoded exactly.
func (m *model) supported() error {
	switch {
	case m.Type != "BPE" && !(m.Type == "" && len(m.Merges) > 0):
		return fmt.Errorf("model type %q is not supported: want BPE over bytes", m.Type)
	case m.ByteFallback:
		return fmt.Errorf("a sentencepiece model (BPE with byte_fallback) is not supported: want BPE over bytes")
	case m.Dropout != nil && *m.Dropout != 0:
		return fmt.Errorf("dropout %v is not supported: its tokens are random", *m.Dropout)
	case m.Prefix != nil && *m.Prefix != "", m.Suffix != nil && *m.Suffix != "":
		return fmt.Errorf("subword prefixes and suffixes are not supported")
	}
	return nil
}

// lenient lets the last of two equal names count, as the engines' library does. To reject them, the
// decoder would keep a second vocabulary.
var lenient = json.JoinOptions(jsontext.AllowInvalidUTF8(true), jsontext.AllowDuplicateNames(true))

// Read parses a tokenizer.json.
func Read(data []byte) (*Tokenizer, error) {
	if len(data) > MaxFile {
		return nil, fmt.Errorf("larger than %d MiB", MaxFile>>20)
	}
	var f file
	if err := json.Unmarshal(data, &f, lenient); err != nil {
		return nil, fmt.Errorf("not a tokenizer.json: %w", err)
	}
	if err := f.Model.supported(); err != nil {
		return nil, err
	}
	t := &Tokenizer{pieces: memo.New[[]uint32](maxPieceBytes)}
	if err := t.readModel(&f.Model); err != nil {
		return nil, err
	}
	var err error
	if t.normalize, err = normalizer(f.Normalizer); err != nil {
		return nil, err
	}
	if err := t.readAdded(f.AddedTokens); err != nil {
		return nil, err
	}
	if err := t.readSteps(f.PreTokenizer); err != nil {
		return nil, err
	}
	if err := t.readPostProcessor(f.PostProcessor); err != nil {
		return nil, err
	}
	return t, nil
}

// maxToken bounds ids, so that a corrupt file can't ask for tables of any size.
const maxToken = 1 << 30

// readModel builds the merges.
func (t *Tokenizer) readModel(m *model) error {
	vocab := make(map[string]uint32, len(m.Merges)+512)
	if len(m.Vocab) == 0 {
		return fmt.Errorf("model without vocab")
	}
	if err := json.Unmarshal(m.Vocab, &vocab, lenient); err != nil {
		return fmt.Errorf("model.vocab: %w", err)
	}
	for name, id := range vocab {
		if id >= maxToken {
			return fmt.Errorf("token %q has the id %d: too large", name, id)
		}
		t.size = max(t.size, int(id)+1)
	}
	b, err := newBPE(vocab, m.Merges)
	if err != nil {
		return err
	}
	if m.IgnoreMerges {
		b.words = make(map[string]uint32, len(vocab))
		for name, id := range vocab {
			if word, ok := bytesOf(name); ok {
				b.words[word] = id
			}
		}
	}
	b.whole = newWholeWords(b, vocab)
	t.bpe = b
	return nil
}

// readAdded sorts the added tokens by when they are looked for.
func (t *Tokenizer) readAdded(tokens []addedToken) error {
	for _, a := range tokens {
		if a.ID >= maxToken {
			return fmt.Errorf("added token %q has the id %d: too large", a.Content, a.ID)
		}
		t.size = max(t.size, int(a.ID)+1)
		m := &t.raw
		if a.Normalized {
			a.Content = t.normalize(a.Content)
			m = &t.normalized
		}
		if !m.add(a) {
			return fmt.Errorf("added tokens of more than %d bytes together", maxNodes)
		}
	}
	return nil
}

// absent reports whether a part of the file is left out.
func absent(v jsontext.Value) bool { return len(v) == 0 || bytes.Equal(v, []byte("null")) }

// part is a normalizer, a pre-tokenizer or a post-processor: the fields of all of those that are
// read here.
type part struct {
	Type          string           `json:"type"`
	Normalizers   []jsontext.Value `json:"normalizers"`
	PreTokenizers []jsontext.Value `json:"pretokenizers"`
	Processors    []jsontext.Value `json:"processors"`

	Pattern struct {
		Regex  *string `json:"Regex"`
		String *string `json:"String"`
	} `json:"pattern"`
	Behavior string `json:"behavior"`
	Invert   bool   `json:"invert"`

	AddPrefixSpace bool  `json:"add_prefix_space"`
	UseRegex       *bool `json:"use_regex"`
	Individual     bool  `json:"individual_digits"`

	Single  []framePart `json:"single"`
	Special map[string]struct {
		IDs []uint32 `json:"ids"`
	} `json:"special_tokens"`
}

type framePart struct {
	SpecialToken *struct {
		ID string `json:"id"`
	} `json:"SpecialToken"`
	Sequence *struct{} `json:"Sequence"`
}

// maxNesting bounds sequences within sequences.
const maxNesting = 8

// flatten gives the parts that a part consists of, with sequences expanded.
func flatten(what string, v jsontext.Value, depth int) ([]part, error) {
	if absent(v) {
		return nil, nil
	}
	var p part
	if err := json.Unmarshal(v, &p); err != nil {
		return nil, fmt.Errorf("%s: %w", what, err)
	}
	if p.Type != "Sequence" {
		return []part{p}, nil
	}
	if depth == maxNesting {
		return nil, fmt.Errorf("%s: sequences nested more than %d deep", what, maxNesting)
	}
	var all []part
	for _, inner := range slices.Concat(p.Normalizers, p.PreTokenizers, p.Processors) {
		parts, err := flatten(what, inner, depth+1)
		if err != nil {
			return nil, err
		}
		all = append(all, parts...)
	}
	return all, nil
}

// normalizer is what the file does to text before it is split.
func normalizer(v jsontext.Value) (func(string) string, error) {
	parts, err := flatten("normalizer", v, 0)
	if err != nil {
		return nil, err
	}
	all := func(s string) string { return s }
	forms := map[string]norm.Form{"NFC": norm.NFC, "NFD": norm.NFD, "NFKC": norm.NFKC, "NFKD": norm.NFKD}
	for _, p := range parts {
		form, ok := forms[p.Type]
		if !ok {
			return nil, fmt.Errorf("normalizer %q is not supported", p.Type)
		}
		before := all
		all = func(s string) string { return normalForm(form, before(s)) }
	}
	return all, nil
}

// readSteps builds the pre-tokenizers. One of them has to be ByteLevel, which says
// that the vocabulary is one of bytes.
func (t *Tokenizer) readSteps(v jsontext.Value) error {
	parts, err := flatten("pre_tokenizer", v, 0)
	if err != nil {
		return err
	}
	byteLevel := false
	for i, p := range parts {
		if byteLevel {
			return fmt.Errorf("pre_tokenizer %q after ByteLevel is not supported", p.Type)
		}
		byteLevel = p.Type == "ByteLevel"
		steps, err := p.steps()
		if err != nil {
			return fmt.Errorf("pre_tokenizer %d: %w", i+1, err)
		}
		t.steps = append(t.steps, steps...)
	}
	if !byteLevel {
		return fmt.Errorf("no ByteLevel pre_tokenizer: a vocabulary of characters is not supported")
	}
	return nil
}

func (p *part) steps() ([]step, error) {
	switch p.Type {
	case "ByteLevel":
		return p.byteLevel(), nil
	case "Digits":
		return []step{digitsStep(p.Individual)}, nil
	case "Split":
		s, err := p.split()
		return []step{s}, err
	}
	return nil, fmt.Errorf("type %q is not supported", p.Type)
}

func (p *part) byteLevel() (steps []step) {
	if p.AddPrefixSpace {
		steps = append(steps, prefixSpace)
	}
	if p.UseRegex == nil || *p.UseRegex {
		steps = append(steps, rules[patternGPT2].step)
	}
	return steps
}

// prefixSpace begins each piece with a space.
func prefixSpace(piece string, part func(string)) error {
	if piece[0] != ' ' {
		piece = " " + piece
	}
	part(piece)
	return nil
}

func (p *part) split() (step, error) {
	drop := p.Behavior == "Removed" && p.Invert
	if !drop && (p.Behavior != "Isolated" || p.Invert) {
		return nil, fmt.Errorf("split with behavior %q, invert %v is not supported: want Isolated, or Removed and inverted",
			p.Behavior, p.Invert)
	}
	switch {
	case p.Pattern.Regex != nil:
		return patternStep(*p.Pattern.Regex, drop)
	case p.Pattern.String != nil && *p.Pattern.String != "":
		return literalStep(*p.Pattern.String, drop), nil
	}
	return nil, fmt.Errorf("split without a pattern: want Regex or String")
}

// readPostProcessor reads what the post-processors put around a text.
func (t *Tokenizer) readPostProcessor(v jsontext.Value) error {
	parts, err := flatten("post_processor", v, 0)
	if err != nil {
		return err
	}
	for _, p := range parts {
		switch p.Type {
		case "ByteLevel": // it only affects offsets
		case "TemplateProcessing":
			if err := t.readTemplate(&p); err != nil {
				return fmt.Errorf("post_processor: %w", err)
			}
		default:
			return fmt.Errorf("post_processor %q is not supported", p.Type)
		}
	}
	return nil
}

func (t *Tokenizer) readTemplate(p *part) error {
	var before, after []uint32
	side, texts := &before, 0
	for _, piece := range p.Single {
		if piece.Sequence != nil {
			side = &after
			texts++
			continue
		}
		if piece.SpecialToken == nil {
			return fmt.Errorf("template with a piece that is neither text nor special token")
		}
		token, ok := p.Special[piece.SpecialToken.ID]
		if !ok {
			return fmt.Errorf("template names the token %q, which it doesn't define", piece.SpecialToken.ID)
		}
		*side = append(*side, token.IDs...)
	}
	if texts != 1 {
		return fmt.Errorf("template has the text %d times, want once", texts)
	}
	t.before, t.after = append(before, t.before...), append(t.after, after...)
	return nil
}
