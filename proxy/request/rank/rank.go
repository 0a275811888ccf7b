// Package rank specifies a data-parallel rank in a request. The router chooses it: see
// ticket.Ticket.ChooseRank.
//
// A request whose prompt has a block or more gets the header X-Data-Parallel-Rank. For SGLang the
// rank is also routed_dp_rank in the body of /generate, and decides the bootstrap_room of a prefill
// request. The engine chooses for batches of prompts and for requests that are not cached. A rank
// that the client specifies is kept, unless the body filter removes it.
//
// If an engine rejects a request that specifies a rank, it is sent again without one. For five
// minutes the engine then gets only the ranks that it says it has, or none. Through the endpoint
// picker that request fails.
package rank

import (
	"maps"
	"net/http"
	"slices"
	"strconv"
	"time"

	"kvca/proxy/backend"
	"kvca/proxy/backend/bodyfilter"
	"kvca/proxy/backend/dialect"
	"kvca/proxy/backend/kvtransfer"
	"kvca/proxy/request/attempt"
	"kvca/router/query"
	"kvca/router/ticket"
)

// The headers and fields by which a client specifies a rank itself.
var (
	clientHeaders = []string{dialect.RankHeader, "X-Override-Routed-Dp-Rank"}
	clientMembers = []string{"routed_dp_rank", "data_parallel_rank"}
)

// Attempt is a routed request on its way to its ticket's backend.
type Attempt struct {
	Ticket  *ticket.Ticket
	Backend *backend.Backend
	Routing *query.Request
	Path    string // of the endpoint
}

// Choose returns the rank for out. It returns false where the engine is to choose: it has one rank
// or takes none at this path, the client has specified one, or the request is a batch of prompts.
func (a Attempt) Choose(out attempt.Request) (ticket.Rank, bool) {
	if !a.Ticket.HasRanks(a.Routing) || !a.Backend.Reported().TakesRank(a.Path, time.Now()) || namesRank(out) || kvtransfer.IsBatch(out.Body) {
		return ticket.Rank{}, false
	}
	return a.Ticket.ChooseRank(a.Routing)
}

// Name puts the rank of Choose, if there is one, into the body and into a copy of the header, which
// it returns.
func (a Attempt) Name(header http.Header, body *bodyfilter.Draft) http.Header {
	chosen, ok := a.Choose(attempt.Request{Header: header, Body: body.Text})
	if !ok {
		return header
	}
	number := a.Backend.Reported().RankNumber(chosen)
	if name := a.Backend.Dialect().RankMember(a.Path); name != "" {
		rules := bodyfilter.Rules{Set: []bodyfilter.Member{{Name: name, Value: strconv.Itoa(number), Raw: true}}}
		_ = body.Apply(&rules) // it has been parsed before
	}
	return WithHeader(header, number)
}

// WithHeader returns a copy of h that names the rank.
func WithHeader(h http.Header, number int) http.Header {
	h = maps.Clone(h)
	h[dialect.RankHeader] = []string{strconv.Itoa(number)}
	return h
}

func namesRank(out attempt.Request) bool {
	if slices.ContainsFunc(clientHeaders, func(name string) bool { return out.Header[name] != nil }) {
		return true
	}
	values, _ := out.Body.Find(clientMembers...)
	return slices.ContainsFunc(values, func(value []byte) bool { return string(value) != "null" })
}
