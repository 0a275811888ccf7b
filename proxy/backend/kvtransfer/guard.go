package kvtransfer

import (
	"slices"

	"kvca/proxy/backend/bodyfilter"
)

// fields are the fields that start a transfer, or choose the rank that takes part in one. They name
// hosts and blocks, so an untrusted client must not set them.
var fields = []string{paramsField, "ec_transfer_params", "bootstrap_*", "routed_dp_rank", "data_parallel_rank", "disagg_prefill_dp_rank"}

// carriers are the fields whose own fields vLLM passes to its connector.
var carriers = []string{"vllm_xargs", samplingField, "extra_args"}

// carrierDepth is how deeply carriers nest: sampling_params holds extra_args.
const carrierDepth = 2

// HasFields reports whether a body sets a transfer field, or can't be read.
func HasFields(body bodyfilter.Text) bool { return hasFields(body, carrierDepth) }

// hasFields looks at an object, and depth levels down into its carriers. allAre without values is
// true if each named field is absent or null.
func hasFields(object bodyfilter.Text, depth int) bool {
	if !allAre(object, fields) {
		return true
	}
	if depth == 0 {
		return false
	}
	values, _ := object.Find(carriers...) // allAre got the same error
	return slices.ContainsFunc(values, func(v []byte) bool { return hasFields(bodyfilter.Text{Data: v}, depth-1) })
}

var withoutFields = stripRules(carrierDepth)

// stripRules remove the transfer fields of an object, and those depth levels down in its carriers.
func stripRules(depth int) *bodyfilter.Rules {
	rules := &bodyfilter.Rules{Strip: fields}
	if depth > 0 {
		for _, name := range carriers {
			rules.Within = append(rules.Within, bodyfilter.Within{Name: name, Rules: stripRules(depth - 1)})
		}
	}
	return rules
}

// StripFields removes a body's transfer fields. The other fields of their carriers stay, since
// those shape the response. The error is a *bodyfilter.Error.
func StripFields(body *bodyfilter.Draft) error {
	if !HasFields(body.Text) {
		return nil
	}
	return body.Apply(withoutFields)
}
