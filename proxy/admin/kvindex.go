package admin

import (
	"cmp"
	"net/http"
	"strconv"

	"kvca/proxy/request/apierror"
	"kvca/state/kvindex"
)

// Bounds of a page of the index.
const (
	kvPage    = 100
	maxKVPage = 1000
)

// kvIndex serves one page of the KV index's blocks.
func (a *API) kvIndex(w http.ResponseWriter, r *http.Request) {
	if filter, cursor, limit, fault := a.kvQuery(r); fault != nil {
		fault.Write(w, apierror.OpenAI, "")
	} else {
		apierror.WriteJSON(w, http.StatusOK, a.KVIndex.List(filter, cursor, limit))
	}
}

// kvQuery reads the filters model, worker and tier, and cursor and limit.
func (a *API) kvQuery(r *http.Request) (f kvindex.Filter, cursor uint64, limit int, fault *apierror.Error) {
	q := r.URL.Query()
	f.Model = q.Get("model")
	if worker := q.Get("worker"); worker != "" {
		b := a.Pool.Get(worker)
		if b == nil {
			return f, 0, 0, &apierror.Error{Status: http.StatusNotFound, Code: "backend_not_found", Param: "worker", Message: "There is no backend " + apierror.Quote(worker) + "."}
		}
		f.Backend, f.ByBackend = b.Facts().Number, true
	}
	if tier := q.Get("tier"); tier != "" {
		t, known := kvindex.TierOf(tier)
		if !known {
			return f, 0, 0, apierror.BadRequest("invalid_tier", "There is no tier "+apierror.Quote(tier)+": use gpu, cpu, ssd or remote.", "tier")
		}
		f.Tier, f.ByTier = t, true
	}
	limit, err := strconv.Atoi(cmp.Or(q.Get("limit"), strconv.Itoa(kvPage)))
	if err != nil || limit < 1 || limit > maxKVPage {
		return f, 0, 0, apierror.BadRequest("invalid_limit", "The limit "+apierror.Quote(q.Get("limit"))+" is invalid: use 1 to "+strconv.Itoa(maxKVPage)+".", "limit")
	}
	if cursor, err = strconv.ParseUint(cmp.Or(q.Get("cursor"), "0"), 10, 64); err != nil {
		return f, 0, 0, apierror.BadRequest("invalid_cursor", "The cursor "+apierror.Quote(q.Get("cursor"))+" is invalid: use the \"next\" of the page before.", "cursor")
	}
	return f, cursor, limit, nil
}
