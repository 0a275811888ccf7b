package tenant

import (
	"strings"
	"time"

	"kvca/state/quota"
)

// Tenant is one customer of the gateway, with its permissions and limits. It is immutable; a reload
// creates new ones.
type Tenant struct {
	// Name names the tenant in logs and metrics. It stands in the keys file, so
	// that no client makes up labels.
	Name string

	// Models are the models it may use: names, or prefixes ending in *. Empty: all.
	Models []string

	// CacheSalt separates its prompts from other tenants' in the engines' caches; "" for none. It
	// is a secret, because it allows probing the cache.
	CacheSalt string

	// Class is its place in the queue: 0 comes first, 9 last. Default 5.
	Class int

	// TimePerToken is its goal for the time between two tokens of an answer, from 1 ms to 10 s. Under
	// --max-active auto, work of a lower priority slows its answers no further than that. 0: it has stated none.
	TimePerToken time.Duration

	// QueueWait is how long its requests may wait in the queue, from 1 ms to an hour. 0: as --queue-wait says.
	QueueWait time.Duration

	// Priority is what X-Gateway-Priority says to the engine, where that is
	// switched on: 0 or 100.
	Priority int

	// Weight is its share of the slots beside other tenants of its class: 2 gets
	// twice the time of 1. Default 1.
	Weight float64

	// ReservedPercent is the part of each of its models' slots that other tenants
	// can't take. Those slots are idle while it does not use them. Default 0.
	ReservedPercent float64

	// Limits hold for the tenant as a whole.
	Limits Limits

	// PerModel are limits of single models, by one of the model's names. They hold
	// beside those of the whole.
	PerModel map[string]Limits

	// CachedTokenWeights has what a cached token counts for, from 0 to 1: in Limits under the name "", and in
	// PerModel under its names. A model without one has the tenant's, and the default is 1.
	CachedTokenWeights map[string]float64

	// Trusted is whether its requests may hold fields that steer the engine.
	Trusted bool

	goalLacksUnit bool // the file has its TimePerToken as a bare number
}

// Limits bound what a tenant may use. A field that is zero bounds nothing.
type Limits = quota.Limit

// Allows reports whether the tenant may use the model.
func (t *Tenant) Allows(model string) bool {
	if len(t.Models) == 0 {
		return true
	}
	for _, allowed := range t.Models {
		prefix, open := strings.CutSuffix(allowed, "*")
		if allowed == model || open && strings.HasPrefix(model, prefix) {
			return true
		}
	}
	return false
}
