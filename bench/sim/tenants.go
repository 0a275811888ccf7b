package sim

import (
	"cmp"
	"errors"
	"fmt"
	"time"

	"kvca/internal/waitlist"
	sessions "kvca/state/session"
)

// Tenant has the keys of these names in the product's keys file.
type Tenant struct {
	// Name is unique among a run's tenants.
	Name string
	// Class is 0 for first to 9 for last.
	Class int
	// Weight is 1 where 0.
	Weight float64
	// ReservedPercent needs Config.MaxActive. All tenants' together are below 100.
	ReservedPercent float64
	// TimePerToken is its goal beside later classes, or 0 for the default.
	TimePerToken time.Duration
}

func (t Tenant) weight() float64 { return cmp.Or(t.Weight, 1) }

func (t Tenant) owner() sessions.Owner {
	return sessions.Owner{Tenant: sessions.NameKey(t.Name), Class: uint8(t.Class), Weight: t.weight()}
}

// tenantOf returns the tenant that sends a request.
func (s *simulation) tenantOf(j *job) Tenant {
	if len(s.cfg.Tenants) == 0 {
		return Tenant{}
	}
	for _, t := range s.cfg.Tenants {
		if t.Name == j.request.Client && t.Name != "" {
			return t
		}
	}
	return s.cfg.Tenants[j.session.number%uint64(len(s.cfg.Tenants))]
}

// checkTenants returns all faults of Config.Tenants.
func (c *Config) checkTenants() error {
	var faults []error
	names := make(map[string]bool)
	reserved := 0.0
	for _, t := range c.Tenants {
		if names[t.Name] || t.Class < 0 || t.Class >= waitlist.FlexClass || !(t.Weight >= 0 && t.ReservedPercent >= 0) {
			faults = append(faults, fmt.Errorf("tenant %+v: want a name of its own, a class of 0 to 9, and no negative weight or reserve", t))
		}
		names[t.Name] = true
		reserved += t.ReservedPercent
	}
	if reserved >= 100 || reserved > 0 && c.MaxActive == 0 {
		faults = append(faults, fmt.Errorf("tenants reserve %v %% with a max active of %d: want below 100 %%, and a max active above 0", reserved, c.MaxActive))
	}
	return errors.Join(faults...)
}

// TenantResult is what became of one tenant's requests that had a whole answer.
type TenantResult struct {
	Name     string `json:"name"`
	Requests int    `json:"requests"`
	// LastToken is the time from the arrival at a gateway to the last token at the client.
	LastToken Distribution `json:"last_token_s"`
}

func (f *figures) tenantResults() (results []TenantResult) {
	for _, t := range f.sim.cfg.Tenants {
		times := f.lastTokensOf[t.Name]
		results = append(results, TenantResult{Name: t.Name, Requests: len(times), LastToken: distributionOf(times)})
	}
	return results
}
