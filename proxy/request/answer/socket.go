package answer

import (
	"time"

	"kvca/internal/jsonwalk"
	"kvca/proxy/request/apierror"
)

// SocketScanner adds up the usage in an engine's WebSocket messages. Each usage covers one response
// or transcript. It keeps no message.
type SocketScanner struct {
	onUsage func(total Usage, audio time.Duration)
	walker  jsonwalk.Walker
	counts  counts // of the current message
	total   Usage
	audio   time.Duration
}

// NewSocketScanner returns a scanner that calls onUsage with the total after each message that has
// a usage.
func NewSocketScanner(onUsage func(total Usage, audio time.Duration)) *SocketScanner {
	s := &SocketScanner{onUsage: onUsage, total: Usage{Cached: -1}}
	s.walker.Reset(realtimeShape)
	return s
}

// ReadText scans the next piece of a text message.
func (s *SocketScanner) ReadText(b []byte) {
	s.walker.Feed(b, func(v jsonwalk.Value) {
		if v.Field >= endOfCounts {
			return
		}
		if n, ok := number(v); ok {
			s.counts.set(v.Field, n)
		}
	})
}

// EndMessage handles the end of a text message.
func (s *SocketScanner) EndMessage() {
	u, audio := s.counts.usage(apierror.Responses).raisedTo(s.counts.get(totalTokens, 0)), s.counts.audio()
	if u.Prompt == 0 {
		u.Prompt = AudioTokens(audio)
	}
	s.counts = counts{}
	s.walker.Reset(realtimeShape)
	if u.Prompt > 0 || u.Completion > 0 {
		s.total.add(u)
		s.audio += audio
		s.onUsage(s.total, s.audio)
	}
}
