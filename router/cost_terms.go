package router

// costTerm names a field of CostTerms.
type costTerm uint8

const (
	termQueue costTerm = iota
	termPrefill
	termDecode
	termSession
	termLoading
	termZone
	termCount
)

// costTerms are what a candidate costs beyond its load, by costTerm.
type costTerms [termCount]float64

// charge adds bytes to the cost of the candidate at place k, as a part of one term.
func (q *selection) charge(k int, term costTerm, bytes float64) {
	q.order.Candidates[k].Cost += bytes
	if q.explains {
		q.terms[k][term] += bytes
	}
}

// termsOf returns the terms of the eligible backend i, with its load as it is at this moment. The cost
// policy must have written the order.
func (q *selection) termsOf(i int) CostTerms {
	f, terms := &q.states[i], &q.terms[i]
	load := q.router.loads.Load(f.slot)
	perRequest := q.router.cfg.ActiveBytes + q.decode.perRequest
	return CostTerms{
		Queue:   terms[termQueue] + float64(load.Novel)*f.slowness,
		Prefill: terms[termPrefill],
		Decode:  terms[termDecode] + perRequest*float64(load.Active+f.bypass)*f.slowness,
		Session: terms[termSession],
		Loading: terms[termLoading],
		Zone:    terms[termZone],
	}
}

func (t *CostTerms) sum() float64 {
	return t.Queue + t.Prefill + t.Decode + t.Session + t.Loading + t.Zone
}
