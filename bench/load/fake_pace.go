package load

import (
	"bytes"
	"time"
)

// A paced stream arrives as an engine's does: token by token, at 40 tokens a second.
const (
	// PacedChunks is the number of its content events.
	PacedChunks = 200
	// PacedChunkDelay is the time between two of them.
	PacedChunkDelay = 25 * time.Millisecond
)

// pacedMarker stands in the prompt, since not every gateway passes on headers and unknown members.
var pacedMarker = []byte("[[paced]]")

// Paced returns a copy of a streamed chat that fake backends answer with a paced stream.
func Paced(chat []byte) []byte { return prependText(chat, string(pacedMarker)+" ") }

// pace is how a stream is sent.
type pace struct {
	chunks int
	delay  time.Duration // between two chunks
}

// paceOf returns the pace of the answer to a streamed request.
func (c *FakeConfig) paceOf(body []byte) pace {
	if bytes.Contains(body, pacedMarker) {
		return pace{PacedChunks, PacedChunkDelay}
	}
	return pace{c.Chunks, c.ChunkDelay}
}
