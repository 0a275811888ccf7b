package cbr

import (
	"bytes"

	"github.com/dchest/siphash"
)

// mediaKind is a kind of media, by the letter that stands for it in a CBR.
type mediaKind byte

const (
	image mediaKind = 'i'
	audio mediaKind = 'a'
	video mediaKind = 'v'
	file  mediaKind = 'f'

	digestUnknown mediaKind = 'u' // no media: fields that no engine is known to render
)

// tokens is about how many tokens an engine makes of one piece of media. Engines differ by a factor
// of four either way, by model and resolution; all nodes have to use the same figure, or their
// block hashes differ from there on. Images: a screenshot or a photo that was scaled down. Audio:
// 40 s at 12.5 tokens a second. Video: 32 frames of 128. Files: four pages of a document.
func (k mediaKind) tokens() int {
	switch k {
	case image:
		return imageTokens
	case audio:
		return 512
	case video:
		return 4096
	case file:
		return 2048
	}
	return 0
}

// ImageBytes is how many bytes of CBR an image counts as, whatever its size.
const ImageBytes = imageTokens * bytesPerToken

const (
	imageTokens = 1024
	// bytesPerToken is how many bytes of text a token of media stands for.
	bytesPerToken = 4
	// maxExpanded is how many media digests of a request are padded. Further ones are not, so that
	// a 1 MB body with 20,000 image URLs costs no more than others of its size.
	maxExpanded = 256
	// digestSize is the length of a digest as it is read: its tag, the kind, 16 digits and
	// the end.
	digestSize = 1 + 1 + 16 + 1
)

// padding is the padding after a media digest.
var padding = bytes.Repeat([]byte{'.'}, 4096)

// appendDigest appends an encoded digest without its end.
func appendDigest(out []byte, kind mediaKind, digest uint64) []byte {
	out = append(out, tagDigest, byte(kind))
	for shift := 60; shift >= 0; shift -= 4 {
		out = append(out, "0123456789abcdef"[digest>>shift&15])
	}
	return out
}

// digestFrom replaces what was encoded from an offset on by its digest.
func (e *Encoder) digestFrom(start int, kind mediaKind) {
	digest := siphash.Hash(digestK0, digestK1, e.out[start:])
	e.out = append(appendDigest(e.out[:start], kind, digest), tagEnd)
	e.media = true
}

// kindOf is the kind of media by the type of a content part, or by the name of the field
// that holds it; 0 for none.
func kindOf(name []byte) mediaKind {
	switch string(name) {
	case "image", "image_url", "input_image", "image_pil", "image_embeds", "computer_screenshot":
		return image
	case "audio", "audio_url", "input_audio", "audio_embeds":
		return audio
	case "video", "video_url", "input_video":
		return video
	case "file", "input_file", "document":
		return file
	}
	return 0
}

// mediaOf is the kind of media that a sorted part is, 0 for none. vLLM takes parts without a type
// too, and uses the field that they have.
func (e *Encoder) mediaOf(f *schemaObject) mediaKind {
	if partType := textOf(e.find(f, "type")); partType != nil {
		kind := kindOf(partType)
		if kind == file && isTextSource(e.find(f, "source")) {
			return 0
		}
		return kind
	}
	for _, m := range e.fields[f.base:] {
		if kind := kindOf(e.keyOf(m)); kind != 0 {
			return kind
		}
	}
	return 0
}

// isTextSource reports whether the source of a document is text, which engines render as such.
func isTextSource(source []byte) bool {
	kind := findField(source, "type")
	return isText(kind, "text") || isText(kind, "content")
}

// topLevelMedia is the kind of media that a field of an engine's own endpoint has, 0 for
// none.
func topLevelMedia(name []byte) mediaKind {
	switch string(name) {
	case "images", "image_data":
		return image
	case "audio_data":
		return audio
	case "video_data":
		return video
	}
	return 0
}

// mediaList reads one piece of media, or a list of them.
func (e *Encoder) mediaList(kind mediaKind) bool {
	one := func(e *Encoder) bool {
		start := len(e.out)
		if !e.fixedValue() {
			return false
		}
		if e.out[start] != tagNull {
			e.digestFrom(start, kind)
		}
		return true
	}
	if e.peek() == '[' {
		return e.list(one)
	}
	return one(e)
}

// measureMedia sets Media and BytesWithMedia of a request to Other. Such bodies have many
// schemas, so a medium is known by its field's name or by being a data URL, at any depth.
func (e *Encoder) measureMedia(req *Request, f *schemaObject) {
	var size int64
	for _, m := range e.fields[f.base:] {
		text, tokens := splitMedia(e.out[m.key:m.end])
		size += text + tokens*bytesPerToken
		req.Media = req.Media || tokens > 0
	}
	if req.Media {
		req.BytesWithMedia = size
	}
}

// splitMedia returns the length of an encoded field without its media, and the tokens of those.
func splitMedia(p []byte) (textBytes, tokens int64) {
	hasOnlyNumbers := bytes.IndexByte(p, tagString) < 0 && bytes.IndexByte(p, tagObject) < 0
	if hasOnlyNumbers && kindOfField(p[:keyLen(p)]) == 0 {
		return int64(len(p)), 0
	}
	for len(p) > 0 {
		size, found := nextItem(p)
		if found == 0 {
			textBytes += int64(size)
		}
		tokens += found
		p = p[size:]
	}
	return textBytes, tokens
}

// nextItem measures what p begins with: a string, a tag, a key or digits, or a whole field with
// media.
func nextItem(p []byte) (size int, tokens int64) {
	switch {
	case p[0] == tagString:
		size = bytes.IndexByte(p, tagEnd) + 1
		return size, int64(kindOfDataURL(p[1:size]).tokens())
	case p[0] >= tagFirst:
		return 1, 0
	}
	key := keyLen(p)
	kind := kindOfField(p[:key])
	if kind == 0 {
		return key, 0
	}
	value := p[key : key+valueLen(p[key:])]
	return key + len(value), countMedia(value) * int64(kind.tokens())
}

// kindOfField is the kind of media that a field of that name holds, 0 for none.
func kindOfField(name []byte) mediaKind {
	switch string(name) {
	case "document", "file": // a reranker's documents are text
		return 0
	case "file_data":
		return file
	case "multimodal_data":
		return image
	}
	return max(kindOf(name), topLevelMedia(name))
}

// kindOfDataURL is the kind of media in a text that is a data URL in base64, 0 for any other text.
func kindOfDataURL(text []byte) mediaKind {
	const longestHead = 128
	head, isURL := bytes.CutPrefix(text[:min(len(text), longestHead)], []byte("data:"))
	if !isURL || !bytes.Contains(head, []byte(";base64,")) {
		return 0
	}
	if bytes.HasPrefix(head, []byte("application/pdf")) {
		return file
	}
	family, _, _ := bytes.Cut(head, []byte("/"))
	return kindOf(family)
}

// countMedia returns how many media the encoded value of such a field is.
func countMedia(value []byte) int64 {
	switch {
	case len(value) <= 2, value[0] == tagNumber: // a literal, or something empty
		return 0
	case value[0] == tagArray && value[1] != tagNumber: // numbers are the samples of one
		return countElements(value)
	}
	return 1
}
