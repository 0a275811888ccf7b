package dialect

// Signs say how to read an engine's answers, beyond what their API defines. The zero value is cautious: it fits a
// server that may be any engine.
type Signs struct {
	// NeverAborts says that the engine can't end an answer early in good form. An answer without output is then whole.
	NeverAborts bool
	// RoleEndsPrefill says that a chat's role comes with the first token. A parser may keep that token and many more from
	// the client, as in a tool call or in hidden reasoning.
	RoleEndsPrefill bool
	// ProgressMember is the quoted name of the member by which events report the progress of a prefill; "" for none.
	ProgressMember string
	// FailureReason is a quoted finish_reason that a stream has in place of an error event; "" for none.
	FailureReason string
}

// Signs returns those of an engine whose model cards have this owned_by.
func (d *Dialect) Signs(owner string) Signs {
	signs := d.signs
	if owner != d.owner { // another frontend, such as vLLM's in Rust, may send the role before the prefill
		signs.RoleEndsPrefill = false
	}
	return signs
}
