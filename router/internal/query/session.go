package query

import "kvca/state/session"

// Session says which session a request belongs to. The zero value is none.
type Session struct {
	// Key names the session, or the subagent within one.
	Key session.Key
	// Parent names the session that started this subagent, 0 for none.
	Parent session.Key
	// Agent says that more turns are expected: the client named the session or offers
	// tools. Other conversations count as sessions from their second turn on.
	Agent bool
	// Opaque says that the prompt can't be read, so that only the session's last turn tells where it is cached.
	Opaque bool
}

// ofPrefillLeg returns the session as prefill engines have it. They keep its prompt too, so it lives on one of them
// as it does on a decode engine.
func (s Session) ofPrefillLeg() Session {
	return Session{Key: PrefillKey(s.Key), Parent: PrefillKey(s.Parent), Agent: s.Agent}
}

// PrefillKey is the key of a session on prefill engines, and 0 for none.
func PrefillKey(key session.Key) session.Key {
	if key == 0 {
		return 0
	}
	return key ^ prefillSalt
}

var prefillSalt = session.NameKey("prefill")

// MinSessionBytes is the least CBR of a conversation that gets a Session although its
// client names none. Shorter prompts are cheap to compute anywhere.
const MinSessionBytes = session.FullBytes
