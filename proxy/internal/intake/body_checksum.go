package intake

import (
	"bytes"
	"hash/crc32"
	"slices"
)

// Checksum is the same for all repeats of a body, whichever model and engine it was edited for. Its first call must come
// before Release. A client can forge it, so compare only the bodies of one tenant.
func (u *Body) Checksum() uint32 {
	if u.checksum != 0 {
		return u.checksum
	}
	table := crc32.MakeTable(crc32.Castagnoli) // the processor computes this one
	for _, part := range u.clientParts() {
		for len(part) > 0 {
			var piece []byte
			piece, part = u.cutAtBoundary(part)
			u.checksum = crc32.Update(u.checksum, table, piece)
		}
	}
	return u.checksum
}

// clientParts returns the pieces of the body as it was before ReplaceModel and AskForUsage. It copies no byte.
func (u *Body) clientParts() [][]byte {
	edits := []bodyEdit{u.usage, {}}
	if u.clientModel != nil {
		shift := 0
		if u.usage.span[0] < u.modelSpan[0] {
			shift = u.usage.span[1] - u.usage.span[0] - len(u.usage.replaced)
		}
		edits[1] = bodyEdit{span: [2]int{u.modelSpan[0] + shift, u.modelSpan[1] + shift}, replaced: u.clientModel}
	}
	slices.SortFunc(edits, func(a, b bodyEdit) int { return a.span[0] - b.span[0] })
	first, second := edits[0], edits[1]
	return [][]byte{u.Data[:first.span[0]], first.replaced, u.Data[first.span[1]:second.span[0]], second.replaced, u.Data[second.span[1]:]}
}

// cutAtBoundary cuts a part of a multipart form around its next boundary, which clients draw anew for each try. A part of
// any other body stays whole.
func (u *Body) cutAtBoundary(part []byte) (before, after []byte) {
	if !bytes.HasPrefix(u.Data, []byte("--")) {
		return part, nil
	}
	boundary, _, _ := bytes.Cut(u.Data, []byte("\r\n"))
	before, after, _ = bytes.Cut(part, boundary)
	return before, after
}
