package kvlookup

import (
	"bytes"
	"maps"
	"net/http"
	"strconv"

	"kvca/proxy/backend"
)

// rankHeader tells vLLM and SGLang which data-parallel rank is to compute a request.
const rankHeader = "X-Data-Parallel-Rank"

// WithRank returns the header for an attempt on b. If one of b's data-parallel ranks holds the
// prompt, that is a copy of h which names the rank. A rank that the client has named is kept.
//
// Deprecated: router.Ticket.ChooseRank also works without the KV index.
func (q *Query) WithRank(h http.Header, b *backend.Backend, body []byte) http.Header {
	if q == nil || q.answer.Held == nil {
		return h
	}
	q.SetBackend(b)
	if len(q.ranks) == 0 || namesRank(h, body) {
		return h
	}
	var local int
	if q.rank, local, q.hasRank = b.ReserveRank(q.ranks); q.hasRank {
		h = maps.Clone(h)
		h[rankHeader] = []string{strconv.Itoa(local)}
	}
	return h
}

// SetBackend notes that b computes the prompt.
func (q *Query) SetBackend(b *backend.Backend) {
	if q == nil || q.answer.Held == nil {
		return
	}
	q.releaseRank() // of the previous attempt
	q.backend, q.ranks = b, q.held.AppendRanks(q.ranks[:0], b.Facts().Slot)
}

func (q *Query) releaseRank() {
	if q.hasRank {
		q.hasRank = false
		q.backend.ReleaseRank(q.rank.Rank)
	}
}

// namesRank reports whether the client has chosen a rank. Quotes inside JSON strings are escaped,
// so a prompt's text does not match.
func namesRank(h http.Header, body []byte) bool {
	return h[rankHeader] != nil || h["X-Override-Routed-Dp-Rank"] != nil ||
		bytes.Contains(body, []byte(`"routed_dp_rank"`)) || bytes.Contains(body, []byte(`"data_parallel_rank"`))
}
