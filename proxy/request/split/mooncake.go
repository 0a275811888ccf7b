package split

import (
	"context"
	"errors"
	"math/rand/v2"
	"time"

	"kvca/proxy/backend"
	"kvca/proxy/backend/kvtransfer"
	"kvca/proxy/request/attempt"
	"kvca/proxy/request/rank"
	"kvca/router/ticket"
)

var (
	errNoRank         = errors.New("the prefill engine has several data-parallel ranks, and takes none by name for this request")
	errPrefillRemoved = errors.New("the prefill engine was removed")
)

// newMooncakePrefill returns the prefill request, or sets badBody or noEngineID and returns nil.
func (p *vllmPair) newMooncakePrefill(ctx context.Context, transferID string) *subrequest {
	s, out := p.splitter, p.out
	b := s.service.pool.Of(s.ticket.Prefill.Backend)
	if b == nil {
		p.noEngineID = errPrefillRemoved
		return nil
	}
	server, err := b.MooncakeBootstrap(ctx)
	if err != nil {
		p.noEngineID = err
		return nil
	}
	var chosen ticket.Rank
	if ranks := len(server.EngineIDs); ranks > 1 {
		if chosen, p.noEngineID = s.chooseMooncakeRank(b, out, ranks); p.noEngineID != nil {
			return nil
		}
		out.Header = rank.WithHeader(out.Header, b.Reported().RankNumber(chosen))
	}
	p.connector = kvtransfer.Mooncake{ID: transferID, BootstrapURL: server.URL, EngineID: server.EngineIDs[chosen.Local]}
	if out.Body, p.badBody = p.connector.PrefillBody(s.request.Path, out.Body); p.badBody != nil {
		return nil
	}
	s.request.Query.SetBackend(b)
	return s.newSubrequest(s.ticket.Prefill, out, p.transfer.id)
}

// chooseMooncakeRank returns the router's choice among the prefill engine's ranks, or any rank if
// the router has none.
//
// The decode request must specify the data-parallel rank that has computed the prompt, and no
// response reports that rank. So the gateway never leaves the choice to the prefill engine.
func (s *Splitter) chooseMooncakeRank(b *backend.Backend, out attempt.Request, ranks int) (ticket.Rank, error) {
	if !b.Reported().TakesRank(s.request.Path, time.Now()) {
		return ticket.Rank{}, errNoRank
	}
	if chosen, ok := s.rankAttempt(s.ticket.Prefill, b).Choose(out); ok && chosen.Local < ranks {
		return chosen, nil
	}
	return b.Reported().RankAt(rand.IntN(ranks), time.Now()), nil
}
