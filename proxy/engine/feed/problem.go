package feed

import (
	"fmt"
	"time"
)

// problem tells an operator why the feed may be missing blocks, or returns "".
func (m *machine) problem() string {
	switch {
	case m.mode == connecting && m.dropped:
		return m.problemDown()
	case m.silence.silent:
		return fmt.Sprintf("requests are flowing, but no event arrived at %s for %s: the engine publishes nothing there; "+
			"is prefix caching on, enable_kv_cache_events true and publisher zmq in --kv-events-config, and topic the same as here (%q)?",
			m.config.Endpoint, m.config.SilentAfter, m.config.Topic)
	case m.needsReplay && m.replay.err != nil:
		return fmt.Sprintf("the replay socket %s failed %d times in a row (%v), so blocks stored before are unknown: "+
			"is it the engine's replay_endpoint, and may this host connect to it?", m.config.Replay, m.replay.failedInARow, m.replay.err)
	case m.mode == replaying && m.recovery.took >= slowRecoveryAfter:
		return m.problemLong()
	}
	return m.incomplete
}

func inParentheses(err error) string {
	if err == nil {
		return ""
	}
	return fmt.Sprintf(" (%v)", err)
}

func (m *machine) problemDown() string {
	cause := inParentheses(m.downErr)
	if m.config.Bind {
		return fmt.Sprintf("no engine has connected to %s%s: an engine connects where its endpoint has neither * nor ::, "+
			"so is its endpoint this address, and may it reach this host?", m.config.Endpoint, cause)
	}
	return fmt.Sprintf("no event socket at %s%s: is the engine up, and does it bind there? "+
		"It binds only where its endpoint has * or :: (tcp://*:5557); one with an address makes it connect, then use bind: here",
		m.config.Endpoint, cause)
}

func (m *machine) problemLong() string {
	cause := inParentheses(m.replay.err)
	return fmt.Sprintf("the replay from %s has gone on for %s and brought %d batches without an end%s: "+
		"is it the engine's replay_endpoint, and does the engine publish faster than this host reads?",
		m.config.Replay, m.recovery.took.Truncate(time.Second), m.recovery.batches, cause)
}

func (m *machine) problemLateStart(seq uint64) string {
	switch {
	case seq == 0:
		return ""
	case m.canReplay():
		return fmt.Sprintf("the engine's replay ring began at batch %d, expected 0: what was cached before is unknown until it is stored again; "+
			"a larger buffer_steps in --kv-events-config keeps more", seq)
	}
	return fmt.Sprintf("events began at batch %d, expected 0, and there is no replay socket to ask: what was cached before is unknown until "+
		"it is stored again; set replay_endpoint in --kv-events-config, and here", seq)
}

func (m *machine) problemGap(expected, came uint64) string {
	missing := fmt.Sprintf("batch %d came, expected %d: the batches between are lost, so this source's index is cleared", came, expected)
	if m.canReplay() {
		return missing + "; the replay socket did not have them: a larger hwm and buffer_steps in --kv-events-config lose less"
	}
	return missing + "; with replay_endpoint in --kv-events-config, set here too, they could be replayed"
}

func (m *machine) problemRewind(seq uint64) string {
	return fmt.Sprintf("batch %d came after later ones on one connection, so this source's index is cleared: "+
		"do two engines publish to this endpoint? Each needs its own", seq)
}

func (m *machine) problemDamaged(seq uint64, why error) string {
	return fmt.Sprintf("batch %d could not be read, so this source's index is cleared (%v): expected vLLM's or SGLang's KV events; "+
		"does this endpoint belong to another program, or to a later version of the engine?", seq, why)
}
