package tokens

import (
	"cmp"
	"fmt"
	"time"
)

// Report is how a model's tokens are found.
type Report struct {
	Model string
	// Method is the method that requests take: render, tokenize, llamacpp, tgi or local;
	// empty if none has answered yet.
	Method string
	// Problem says why there is none.
	Problem string
	Methods []MethodReport
}

// MethodReport is what is known of one method.
type MethodReport struct {
	Method string
	// State is ready, untested, absent, mismatch, unproven (local: not compared with an engine yet)
	// or none (local: the model has no files).
	State string
	// Problem says why the method is not ready, which probes were skipped, or why its recent calls
	// failed.
	Problem string
}

// Report says which method the next request of a model takes, and the state of each.
func (s *Service) Report(name string) Report {
	m, now := s.model(name), time.Now()
	local := s.cfg.Local(name) != nil
	m.mu.Lock()
	defer m.mu.Unlock()
	r := Report{Model: name}
	for w := range m.methods {
		if one := m.methods[w].report(method(w), now, local); method(w) < chatMethods || one.State != "untested" || one.Problem != "" {
			r.Methods = append(r.Methods, one)
		}
	}
	for _, w := range m.order(now, local, s.cfg.Preference) {
		if m.methods[w].works || w == methodLocal {
			r.Method = w.String()
			break
		}
	}
	if r.Method == "" {
		r.Problem = "no tokenizing method has succeeded"
	}
	return r
}

// toleratedFailures is how many failures in a row go unreported, since the requests may be at fault.
const toleratedFailures = 2

// failures says how the last calls failed, empty where they did not.
func (s *methodState) failures() string {
	if s.failed <= toleratedFailures {
		return ""
	}
	return fmt.Sprintf("the last %d calls failed: %s", s.failed, s.failure)
}

func (s *methodState) report(w method, now time.Time, local bool) MethodReport {
	r := MethodReport{Method: w.String(), Problem: s.problem}
	switch {
	case w == methodLocal && !local:
		r.State, r.Problem = "none", ""
	case s.dropped:
		r.State = "mismatch"
	case now.Before(s.absent):
		r.State = "absent"
	case w == methodLocal && !s.proven:
		r.State = "unproven"
	case s.works:
		r.State = "ready"
	default:
		r.State = "untested"
	}
	switch r.State {
	case "ready", "untested", "unproven":
		r.Problem = cmp.Or(s.failures(), r.Problem)
	}
	return r
}
