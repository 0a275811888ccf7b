package attempt

import "kvca/router"

// RecoveryStep is what should follow a failure that only a pair of a prefill and a decode engine has.
type RecoveryStep uint8

// The steps of a recovery.
const (
	// NoRecovery leaves the outcome to the rules for one engine.
	NoRecovery RecoveryStep = iota
	// Reroute routes the request again, and takes nothing from the retry budget.
	Reroute
	// OtherPrefill tries another prefill engine if there is one and the retry budget allows it, and else sends the request whole.
	OtherPrefill
	// OtherPair sends both legs again if the retry budget allows it.
	OtherPair
)

// Recovery is what an attempt with a split request adds to its Outcome. The zero value asks for nothing.
type Recovery struct {
	Step RecoveryStep
	// Failed are the backends that the next attempt should avoid, as far as other backends can take their place.
	Failed []*router.Backend
	// EndsSplitting says that the router must not split the request again.
	EndsSplitting bool
	// Exhausted says that the model's engines have had the request as often as a split request allows.
	Exhausted bool
}

// SendWhole is the recovery that routes the request again without splitting it.
func SendWhole(failed ...*router.Backend) Recovery {
	return Recovery{Step: Reroute, Failed: failed, EndsSplitting: true}
}
