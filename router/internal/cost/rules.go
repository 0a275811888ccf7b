package cost

// Term is the part of a cost under which explanations list a rule.
type Term uint8

// The terms. router.CostTerms describes them.
const (
	Queue Term = iota
	Prefill
	Decode
	Sessions
	Loading
	Zone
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

var rules = [...]rule{
	{"queue", Queue, priceQueue},
	{"slot-wait", Queue, priceSlotWait},
	{"overfill", Queue, priceOverfill},
	{"prefill", Prefill, pricePrefill},
	{"stall", Prefill, priceStall},
	{"slow", Prefill, priceSlow},
	{"decode", Decode, priceDecode},
	{"move", Sessions, priceMove},
	{"home", Sessions, priceHome},
	{"occupied", Sessions, priceOccupied},
	{"residents", Sessions, priceResidents},
	{"later-turns", Sessions, priceLaterTurns},
	{"places", Sessions, pricePlaces},
	{"vacant", Sessions, priceVacant},
	{"overwrite", Sessions, priceOverwrite},
	{"loading", Loading, priceLoading},
	{"zone", Zone, priceZone},
}
