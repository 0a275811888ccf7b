package cost

// Term is a category of rules. The explanation of a routing decision shows one subtotal per term.
type Term uint8

// The terms. plan.CostTerms documents them for operators.
const (
	Queue    Term = iota // the wait for other requests' prefill, and for a free slot
	Prefill              // the request's own prefill, and the delay that it causes for other requests
	Decode               // how much the request and the other requests slow each other's decoding
	Sessions             // the effect on later turns of this session and of other sessions
	Loading              // the time to load the model or LoRA adapter
	Zone                 // the penalty for cross-zone traffic
	termCount
)

// Terms is one candidate's cost, broken down by Term.
type Terms [termCount]float64

// rule is one reason to prefer a backend. Its price function adds to costs, which has one entry per candidate.
type rule struct {
	name  string
	term  Term
	price func(p *Prices, costs []float64)
}

// rules lists all rules. Each has a row in the study "rules" of bench/lab/study, with a workload that needs it.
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
