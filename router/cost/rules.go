package cost

// Term is the part of a cost under which explanations list a rule.
type Term uint8

// The terms. plan.CostTerms describes them.
const (
	Queue    Term = iota // the wait for other requests' prefill, and for a slot of the engine
	Prefill              // the request's uncached prompt, and the delay that it causes to others
	Decode               // by how much the request and the others slow each other's answers
	Sessions             // what the choice costs the later turns of this and other sessions
	Loading              // a model or an adapter that the backend has to load first
	Zone                 // the way to another zone
	termCount
)

// Terms add up to one candidate's cost.
type Terms [termCount]float64

// rule is one reason to prefer a backend. price adds to costs, which has an entry for each candidate.
type rule struct {
	name  string
	term  Term
	price func(p *Prices, costs []float64)
}

// rules are all there are. Each has a row in the section "rules" of bench/lab/study, which shows why it is needed.
var rules = [...]rule{
	{"queue", Queue, priceQueue},
	{"slot-wait", Queue, priceSlotWait},
	{"overfill", Queue, priceOverfill},
	{"prefill", Prefill, pricePrefill},
	{"stall", Prefill, priceStall},
	{"eviction", Prefill, priceEviction},
	{"popular", Prefill, pricePopular},
	{"copy", Prefill, priceCopy},
	{"slow", Prefill, priceSlow},
	{"decode", Decode, priceDecode},
	{"stay", Sessions, priceStay},
	{"occupied", Sessions, priceOccupied},
	{"residents", Sessions, priceResidents},
	{"working-cache", Sessions, priceWorkingCache},
	{"later-turns", Sessions, priceLaterTurns},
	{"places", Sessions, pricePlaces},
	{"vacant", Sessions, priceVacant},
	{"loading", Loading, priceLoading},
	{"zone", Zone, priceZone},
}

// Names returns the names of the rules.
func Names() []string {
	names := make([]string, len(rules))
	for i := range rules {
		names[i] = rules[i].name
	}
	return names
}
