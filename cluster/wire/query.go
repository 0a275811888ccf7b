package wire

import (
	"bytes"
	"encoding/binary"
)

// Topic says what a Query asks for. The values are part of the protocol, and none begins with
// another.
type Topic string

const (
	// RecentTraffic asks for the last seconds of traffic. Its body comes from SecondsQuery.
	RecentTraffic Topic = ""
	// BackendFigures asks for the backends' figures.
	BackendFigures Topic = "backends"
	// TenantUsage asks what the tenants have used.
	TenantUsage Topic = "usage"
	// CacheUsage asks what became of the prompt tokens.
	CacheUsage Topic = "cache"
	// RecentRequests searches the recent requests.
	RecentRequests Topic = "requests"
	// EngineState asks for the adapters and weights that commands have set. The body is a digest of
	// what the sender knows.
	EngineState Topic = "state"
	// Crash reports engines that have failed under a request.
	Crash Topic = "crash"
	// Abort ends requests.
	Abort Topic = "abort"
)

var namedTopics = []Topic{BackendFigures, TenantUsage, CacheUsage, RecentRequests, EngineState, Crash, Abort}

// topicMark stands before a topic's name, where a query for RecentTraffic has its seconds.
const topicMark = "\x00\x00"

// Query is a TrafficQuery frame behind its id.
type Query struct {
	Topic Topic
	Body  []byte
}

// SecondsQuery returns the query for the given number of seconds of RecentTraffic.
func SecondsQuery(seconds uint16) Query {
	return Query{Body: binary.LittleEndian.AppendUint16(nil, seconds)}
}

// Seconds is the reverse of SecondsQuery. It returns 0 for a body that is too short.
func (q Query) Seconds() uint16 {
	if len(q.Body) < 2 {
		return 0
	}
	return binary.LittleEndian.Uint16(q.Body)
}

// AppendQuery appends a query.
func AppendQuery(b []byte, q Query) []byte {
	if q.Topic != RecentTraffic {
		b = append(append(b, topicMark...), q.Topic...)
	}
	return append(b, q.Body...)
}

// ParseQuery reads a query, whose Body aliases b. An unknown topic reads as no seconds of
// RecentTraffic.
func ParseQuery(b []byte) Query {
	for _, topic := range namedTopics {
		if body, found := bytes.CutPrefix(b, []byte(topicMark+topic)); found {
			return Query{topic, body}
		}
	}
	return Query{RecentTraffic, b}
}
