package waitlist

// Demand is what one tenant wants of a model's slots.
type Demand struct {
	Tenant string
	Class  int
	Weight float64 // above 0
	// Requests is the number of the tenant's requests that hold a slot or wait for one.
	Requests int
}

// Due returns how many slots each tenant is entitled to on average while the demands stay the same, ignoring old turns.
// A tenant first gets its reserve, and never gets more than its Requests. Due does not read r.Free.
func Due(r Reserves, demands []Demand) []float64 {
	due := make([]float64, len(demands))
	use := newReserveUse(r)
	left := float64(r.Slots)
	for i, d := range demands {
		use.change(d.Tenant, 0, d.Requests)
		due[i] = float64(min(d.Requests, r.Of(d.Tenant)))
		left -= due[i]
	}
	left -= float64(use.kept(0))
	for class := range Classes {
		left -= shareOut(max(left, 0), class, demands, due)
	}
	return due
}

// shareOut divides slots among the tenants of one class by weighted max-min fairness. It adds each tenant's part to
// due, and returns the total that it added. It finds the number of slots per unit of weight by bisection.
func shareOut(slots float64, class int, demands []Demand, due []float64) (added float64) {
	gain := func(i int, perWeight float64) float64 {
		if demands[i].Class != class {
			return 0
		}
		return max(min(perWeight*demands[i].Weight, float64(demands[i].Requests))-due[i], 0)
	}
	low, high := 0.0, 0.0
	for _, d := range demands {
		high = max(high, float64(d.Requests)/d.Weight)
	}
	const halvings = 50
	for range halvings {
		middle, sum := (low+high)/2, 0.0
		for i := range demands {
			sum += gain(i, middle)
		}
		if sum <= slots {
			low = middle
		} else {
			high = middle
		}
	}
	for i := range demands {
		more := gain(i, low)
		due[i] += more
		added += more
	}
	return added
}
