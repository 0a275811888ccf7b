package engine

import (
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
	"strconv"
)

// mooncakeEngineID returns an ID that is unique to one rank and one start of an engine.
func (s *Server) mooncakeEngineID(r *rank) string {
	return fmt.Sprintf("%p-%d_dp%d", s, s.born.UnixNano(), slices.Index(s.ranks, r))
}

// addMooncakeRoutes adds the routes of a prefill engine's bootstrap server. A real engine serves
// them on a separate port.
func (s *Server) addMooncakeRoutes(mux *http.ServeMux) {
	if t := s.cfg.Transfer; t.Fabric == nil || t.Fabric.cfg.Protocol != Mooncake || t.Role == RoleDecode {
		return
	}
	mux.HandleFunc("GET /query", s.plain(func(*call) (any, error) {
		ranks := make(map[string]any)
		for i, r := range s.ranks {
			ranks[strconv.Itoa(i)] = map[string]string{"engine_id": s.mooncakeEngineID(r)}
		}
		return ranks, nil
	}))
}

// receiveMooncakeDecode checks a decode leg's parameters against the lease of their transfer.
//
// vLLM's MooncakeConnector is simulated only for legs that are sent one after the other. The
// gateway generates the parameters of both.
func (f *Fabric) receiveMooncakeDecode(transferID string, raw []byte) (leg, error) {
	const status = http.StatusInternalServerError
	var params struct {
		Engine    string `json:"remote_engine_id"`
		Bootstrap string `json:"remote_bootstrap_addr"`
	}
	l := f.claimLease(transferID)
	switch {
	case json.Unmarshal(raw, &params) != nil || params.Bootstrap == "":
		return nil, f.violation(status, "decode leg: remote_bootstrap_addr is missing or malformed in %.200s", raw)
	case l == nil:
		return nil, f.violation(status, "decode leg: no prefill engine holds blocks for the transfer %.80q", transferID)
	case params.Engine != l.engineID:
		return nil, f.violation(status, "decode leg: the blocks are at the engine %s, not at %.80q", l.engineID, params.Engine)
	}
	return vllmDecode{f, l}, nil
}

// holdForMooncake keeps l for the decode leg with this transfer id.
func (f *Fabric) holdForMooncake(transferID string, l *lease) {
	f.mu.Lock()
	defer f.mu.Unlock()
	f.hold(transferID, l)
}
