package tokens

import (
	"sync"
	"sync/atomic"
	"time"

	"kvca/state/cbr"
)

// method is a method of finding tokens, in the order in which they are tried.
type method int

const (
	methodRender method = iota
	methodTokenize
	methodLlamaCPP
	methodTGI
	methodLocal

	chatMethods // how many there are for chats and completions
)

// The agents' APIs have one method each, their own render endpoint. An engine may lack these and
// still render chats, so they have a state of their own. Self-tests leave them out: there is
// nothing to compare them with.
const (
	methodRenderMessages = chatMethods + iota
	methodRenderResponses
	allMethods
)

var agentMethods = map[cbr.Endpoint]method{cbr.Messages: methodRenderMessages, cbr.Responses: methodRenderResponses}

func (w method) renders() bool { return w == methodRender || w >= chatMethods }

var methodNames = [allMethods]string{"render", "tokenize", "llamacpp", "tgi", "local", "render_messages", "render_responses"}

func (w method) String() string { return methodNames[w] }

// source is what an Answer calls the method.
func (w method) source() string {
	switch w {
	case methodRender, methodRenderMessages, methodRenderResponses:
		return FromRender
	case methodLocal:
		return FromLocal
	}
	return FromTokenize
}

// methodState is what is known about a method for one model. The model's lock guards all but epoch.
type methodState struct {
	works   bool      // it has responded, and has not been absent since
	absent  time.Time // when it is tried again, zero if it is not known to be absent
	dropped bool      // found wrong; until a self-test finds it right
	proven  bool      // local only: a self-test found it equal to the engine's
	problem string    // why it is not used, for the status
	failed  int       // failed calls since one that worked
	failure string    // the last of them
	// miscounts counts the calls of ReportMiscount since the last self-test. Until miscountsUntil,
	// they keep the method dropped.
	miscounts      int
	miscountsUntil time.Time
	// epoch counts how often the method has been dropped.
	epoch atomic.Uint32
}

// model is what is known about the methods for one model.
type model struct {
	mu      sync.Mutex
	methods [allMethods]methodState
}

// plan lists the methods to try for a request, the best first. An absent method is listed again
// after the retry time, for one request only.
func (m *model) plan(endpoint cbr.Endpoint, now time.Time, local bool, p Preference) []method {
	m.mu.Lock()
	defer m.mu.Unlock()
	var list []method
	if own, ok := agentMethods[endpoint]; !ok {
		list = m.order(now, local, p)
	} else if !now.Before(m.methods[own].absent) {
		list = []method{own}
	}
	for _, w := range list {
		if s := &m.methods[w]; !s.absent.IsZero() {
			s.absent = now.Add(retryAbsentAfter)
		}
	}
	return list
}

// order lists the methods that may be used, the best first. The lock is held.
func (m *model) order(now time.Time, local bool, p Preference) []method {
	l := &m.methods[methodLocal]
	local = local && !l.dropped && (l.proven || p == PreferLocal)
	list := make([]method, 0, chatMethods)
	if local && p != PreferEngine {
		list = append(list, methodLocal)
	}
	for w := range methodLocal {
		s := &m.methods[w]
		if !s.dropped && !now.Before(s.absent) {
			list = append(list, w)
		}
	}
	if local && p == PreferEngine {
		list = append(list, methodLocal)
	}
	return list
}

// mismatchProblem is the problem of a method that was dropped, empty if none was.
func (m *model) mismatchProblem() string {
	m.mu.Lock()
	defer m.mu.Unlock()
	for w := range m.methods {
		if s := &m.methods[w]; s.dropped {
			return method(w).String() + ": " + s.problem
		}
	}
	return ""
}

func (m *model) works(w method) bool {
	m.mu.Lock()
	defer m.mu.Unlock()
	return m.methods[w].works
}

func (m *model) markWorking(w method) {
	m.mu.Lock()
	defer m.mu.Unlock()
	s := &m.methods[w]
	s.works, s.absent = true, time.Time{}
	s.failed, s.failure = 0, ""
	s.setProblem("")
}

// recordFailure counts a failed call of a method that the engine has.
func (m *model) recordFailure(w method, why string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	s := &m.methods[w]
	s.failed++
	s.failure = why
}

func (m *model) markAbsent(w method, until time.Time, why string) {
	m.mu.Lock()
	defer m.mu.Unlock()
	s := &m.methods[w]
	s.works, s.absent = false, until
	s.setProblem(why)
}

// drop disables a method and invalidates its cached results.
func (s *methodState) drop(problem string) {
	s.dropped, s.proven, s.problem = true, false, problem
	s.epoch.Add(1)
}

// restore enables a method again.
func (s *methodState) restore() {
	s.dropped, s.problem, s.absent = false, "", time.Time{}
	s.failed, s.failure = 0, ""
	s.miscounts = 0
}
