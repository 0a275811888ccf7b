package accounting

import (
	"cmp"
	"maps"
	"net/http"
	"slices"
	"strconv"

	"kvca/proxy/observe"
)

// Bounds of the outcomes of a period. Further ones count as Others.
const (
	maxOutcomes    = 200
	maxOutcomeName = 64 // bytes
)

// Outcome counts the requests that got the same thing in place of a whole answer. Its JSON form is part of /cluster/status.
type Outcome struct {
	// Name is an error code of the gateway, client_left, engine_error_event, or engine_ and the engine's status.
	Name     string `json:"name"`
	Requests int64  `json:"requests"`
	// Stray are those among them that say little of the service: they had no valid key, an unknown path, or asked for no work.
	Stray int64 `json:"stray,omitempty"`
}

// ResultOf returns one of the results from Answered to Abandoned. It goes by the gateway's error code too, since a stream
// that has begun keeps the status 200.
func ResultOf(r *observe.Record) Counter {
	switch {
	case r.Abandoned, r.Status == observe.StatusClientGone:
		return Abandoned
	case r.Status == http.StatusTooManyRequests, r.Code == "queue_timeout", r.Code == "queue_full":
		return Refused
	case r.Status >= 500, r.Broken:
		return Failed
	case r.Status >= 400:
		return Invalid
	case r.Code != "":
		return Failed
	case r.End == observe.EndRefused: // the engine's error event, which the request has caused
		return Invalid
	}
	return Answered
}

// outcome is zero for a request that was answered whole.
func (r Request) outcome() Outcome {
	o, result := Outcome{Requests: 1}, ResultOf(r.Record)
	switch {
	case result == Abandoned:
		o.Name = "client_left"
	case r.Code != "":
		o.Name = r.Code
	case r.Status >= 400:
		o.Name = "engine_" + strconv.Itoa(r.Status)
	case result != Answered:
		o.Name = "engine_error_event"
	case r.End == observe.EndAborted:
		o.Name = "request_aborted"
	default:
		return Outcome{}
	}
	lacksKey := r.Status == http.StatusUnauthorized && r.Tenant == ""
	if result == Invalid && (lacksKey || r.Endpoint == "other" || !r.Computes) {
		o.Stray = 1
	}
	return o
}

// outcomes are by their names.
type outcomes map[string]Outcome

func (all outcomes) add(o Outcome) {
	if o.Requests == 0 {
		return
	}
	if _, known := all[o.Name]; !known && len(all) >= maxOutcomes {
		o.Name = Others
	}
	o.Requests += all[o.Name].Requests
	o.Stray += all[o.Name].Stray
	all[o.Name] = o
}

// outcomesByResult stands in for those of a peer up to 0.6.0, which reports only results.
func outcomesByResult(models tallies) outcomes {
	all := make(outcomes)
	for _, t := range models {
		for result := Failed; result <= Abandoned; result++ {
			all.add(Outcome{Name: resultNames[result], Requests: t.Counts[result]})
		}
	}
	return all
}

// isValid reports whether a peer's outcomes are within all bounds.
func (all outcomes) isValid() bool {
	for _, o := range all {
		if len(o.Name) > maxOutcomeName || o.Stray < 0 || o.Stray > o.Requests || o.Requests > maxCount {
			return false
		}
	}
	return len(all) <= maxOutcomes+1
}

func (all outcomes) commonestFirst() []Outcome {
	return slices.SortedFunc(maps.Values(all), func(a, b Outcome) int {
		return cmp.Or(cmp.Compare(b.Requests, a.Requests), cmp.Compare(a.Name, b.Name))
	})
}
