package kvtransfer

import (
	"slices"

	"kvca/proxy/bodyfilter"
)

// This file finds and removes the members of a request's body that make an engine send or fetch a KV cache. They name hosts and blocks,
// so an untrusted client must not set them.

// fields are the members that start a transfer, or choose the rank that takes part in one.
var fields = []string{paramsField, "ec_transfer_params", "bootstrap_*", "routed_dp_rank", "data_parallel_rank", "disagg_prefill_dp_rank"}

// carriers are the members whose own members vLLM passes to its connector.
var carriers = []string{"vllm_xargs", samplingField, "extra_args"}

// carrierDepth is how deeply carriers nest: sampling_params holds extra_args.
const carrierDepth = 2

// HasFields reports whether a body sets a transfer field, or can't be read.
func HasFields(body []byte) bool { return hasFields(body, carrierDepth) }

// hasFields looks at an object, and depth levels down into its carriers. allAre without values is true if each named member is absent or
// null.
func hasFields(object []byte, depth int) bool {
	return !allAre(object, fields) || depth > 0 && carries(object, carriers, depth)
}

// carries reports whether one of the named members has a transfer field inside.
func carries(object []byte, names []string, depth int) bool {
	values, _ := bodyfilter.Find(object, names...) // callers meet the same error
	return slices.ContainsFunc(values, func(v []byte) bool { return hasFields(v, depth-1) })
}

// StripFields returns a body without transfer fields, and without the members that carry one inside.
// That is body itself if it has none. The error is a *bodyfilter.Error.
func StripFields(body []byte) ([]byte, error) {
	if !HasFields(body) {
		return body, nil
	}
	rules := bodyfilter.Rules{Strip: slices.Clone(fields)}
	for _, name := range carriers {
		if carries(body, []string{name}, carrierDepth) {
			rules.Strip = append(rules.Strip, name)
		}
	}
	out, _, err := rules.Apply(body)
	return out, err
}
