package cbr

import "bytes"

// measureMedia sets Media and BytesWithMedia of a request to Other. Such bodies have many
// schemas, so a medium is known by its member's name or by being a data URL, at any depth.
func (e *Encoder) measureMedia(req *Request, f *schemaObject) {
	var size int64
	for _, m := range e.members[f.base:] {
		text, tokens := splitMedia(e.out[m.key:m.end])
		size += text + tokens*bytesPerToken
		req.Media = req.Media || tokens > 0
	}
	if req.Media {
		req.BytesWithMedia = size
	}
}

// splitMedia returns the length of an encoded member without its media, and the tokens of those.
func splitMedia(p []byte) (textBytes, tokens int64) {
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

// nextItem measures what p begins with: a string, a tag, a key or digits, or a whole member with media.
func nextItem(p []byte) (size int, tokens int64) {
	switch {
	case p[0] == tagString:
		size = bytes.IndexByte(p, tagEnd) + 1
		return size, int64(kindOfDataURL(p[1:size]).tokens())
	case p[0] >= tagFirst:
		return 1, 0
	}
	key := keyLen(p)
	kind := kindOfMember(p[:key])
	if kind == 0 {
		return key, 0
	}
	value := p[key : key+valueLen(p[key:])]
	return key + len(value), countMedia(value) * int64(kind.tokens())
}

// kindOfMember is the kind of media that a member of that name holds, 0 for none.
func kindOfMember(name []byte) mediaKind {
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

// countMedia returns how many media the encoded value of such a member is.
func countMedia(value []byte) int64 {
	switch {
	case len(value) <= 2, value[0] == tagNumber: // a literal, or something empty
		return 0
	case value[0] == tagArray && value[1] != tagNumber: // numbers are the samples of one
		return countElements(value)
	}
	return 1
}
