package proxy

import (
	"bytes"
	"net/http"
	"strconv"

	"kvca/proxy/backend"
)

// rankHeader tells vLLM and SGLang which data-parallel rank is to compute a request.
const rankHeader = "X-Data-Parallel-Rank"

// chooseRank names in the header of an attempt the rank of b that holds the prompt, where b has
// several. A client that may steer engines keeps its own choice.
func (q *inquiry) chooseRank(b *backend.Backend, h http.Header, body []byte) {
	if q.releaseRank() {
		delete(h, rankHeader) // of the attempt before
	}
	q.backend, q.ranks = b, q.held.AppendRanks(q.ranks[:0], b.Facts().Slot)
	if len(q.ranks) == 0 || namesRank(h, body) {
		return
	}
	var local int
	if q.rank, local, q.hasRank = b.ReserveRank(q.ranks); q.hasRank {
		h[rankHeader] = []string{strconv.Itoa(local)}
	}
}

// releaseRank ends the reservation of a rank, and reports whether there was one.
func (q *inquiry) releaseRank() bool {
	if !q.hasRank {
		return false
	}
	q.hasRank = false
	q.backend.ReleaseRank(q.rank.Rank)
	return true
}

// namesRank reports whether the client has chosen a rank. Quotes inside JSON strings are escaped,
// so a prompt's text does not match.
func namesRank(h http.Header, body []byte) bool {
	return h[rankHeader] != nil || h["X-Override-Routed-Dp-Rank"] != nil ||
		bytes.Contains(body, []byte(`"routed_dp_rank"`)) || bytes.Contains(body, []byte(`"data_parallel_rank"`))
}
