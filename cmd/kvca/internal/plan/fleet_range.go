package plan

import (
	"cmp"
	"fmt"
	"slices"

	"kvca/bench/engine"
)

// fleetTolerance is the share by which two fleets may differ, and count as the same answer. They may always differ by one engine.
const fleetTolerance = 0.15

// FleetRange has the fleets that KVCA needs on the different engines that explain a file.
type FleetRange struct {
	Least int `json:"least"`
	// Most is 0 if some of those engines miss the targets on every fleet that was tried.
	Most int `json:"most"`
}

func (r FleetRange) isNarrow() bool {
	return r.Most > 0 && float64(r.Most-r.Least) <= max(fleetTolerance*float64(r.Most), 1)
}

// sentence tells the range to the user.
func (r FleetRange) sentence() string {
	if r.Most == 0 {
		return fmt.Sprintf("KVCA needs %s or more: with some engines that explain this file, no fleet meets the targets.", engines(r.Least))
	}
	return fmt.Sprintf("KVCA needs %d to %s: engines of several kinds explain this file, and the table is for the most demanding.", r.Least, engines(r.Most))
}

// chooseEngines gives all set-ups those engines that explain the file and need the largest fleet. It sizes KVCA's set-up, and sets
// Range if other engines need another fleet. It keeps the fitted engines if none meet the targets.
func (p *Plan) chooseEngines(s *simulator, f *Fit, w *sizing) {
	if len(f.alternatives) == 0 {
		return
	}
	sized := p.sizeAlternatives(s, f, w)
	named := slices.DeleteFunc(slices.Clone(sized), func(u Setup) bool { return u.Needed == 0 })
	if len(named) == 0 {
		return
	}
	byFleet := func(a, b Setup) int { return a.Needed - b.Needed }
	largest := slices.MaxFunc(named, byFleet)
	fleets := FleetRange{Least: slices.MinFunc(named, byFleet).Needed}
	if len(named) == len(sized) {
		fleets.Most = largest.Needed
	}
	if !fleets.isNarrow() {
		p.Range = &fleets
	}

	p.Reachable, w.reachable = nil, nil
	p.Setups[0] = largest
	chosen := &largest.config.Profile
	for i := range p.Setups {
		p.Setups[i].takeTiming(*chosen)
	}
	if *chosen != f.Config.Profile {
		p.SizedFor = fmt.Sprintf("%.0f output tokens/s for a lone request, %s", 1/chosen.DecodeStep.Seconds(), describeGrowth(chosen))
	}
}

// sizeAlternatives sizes KVCA's set-up for the fitted engines. Then it does so for the alternatives that are fastest and slowest
// at the load of that fleet.
func (p *Plan) sizeAlternatives(s *simulator, f *Fit, w *sizing) []Setup {
	best := &p.Setups[0]
	if w.reachable == nil {
		best.Needed = best.fewest(cmp.Or(p.Engines, minEngines), w.targets, s, w)
	}
	planned := best.config
	planned.Backends = cmp.Or(best.Needed, w.most)
	sized := []Setup{*best}
	for _, profile := range f.extremesAt(tokenTimesOf(s.run(planned, w.played)).mean().load) {
		other := Setup{Name: best.Name, config: best.config}
		other.takeTiming(profile)
		other.Needed = other.fewestNear(planned.Backends, w.targets, s, w)
		sized = append(sized, other)
	}
	return sized
}

// extremesAt returns the fastest and the slowest of the alternatives at a load.
func (f *Fit) extremesAt(l load) []engine.Profile {
	step := func(p *engine.Profile) float64 {
		g := growthOf(p)
		return p.DecodeStep.Seconds() * g.stepAt(l)
	}
	byStep := func(a, b engine.Profile) int { return cmp.Compare(step(&a), step(&b)) }
	return []engine.Profile{slices.MinFunc(f.alternatives, byStep), slices.MaxFunc(f.alternatives, byStep)}
}
