package combinations

import (
	"cmp"
	"fmt"
	"time"

	"kvca/router/queue/waitlist"
)

// sender is the end user and the service tier of a request. The zero value has no user ID, and has
// the tenant's priority class.
type sender struct {
	user   string
	isFlex bool
}

// person is an end user who sends one request at a time while the same tenant has a backlog.
const person = "person"

// drawSender returns a random sender for a request of a rough seed.
func (s *scenario) drawSender(d dice) (by sender) {
	if s.has("end-users") {
		by.user = oneOf(d, "", "script", "script", person, d.letters(8))
	}
	by.isFlex = s.has("flex") && d.chance(0.4)
	return by
}

// nameSender writes the request's sender into its headers or into the fields of its body.
func (r *request) nameSender(d dice, members map[string]any) {
	if r.isFlex {
		members["service_tier"] = "flex"
	}
	switch {
	case r.user == "":
	case d.chance(0.5):
		members["user"] = r.user
	default:
		r.header.Set(oneOf(d, "X-OpenWebUI-User-Id", "x-litellm-user_api_key_end_user_id"), r.user)
	}
}

func (r *request) class() int {
	if r.isFlex {
		return waitlist.FlexClass
	}
	return r.tenant.Class
}

// drawPerson adds the end user person to the first team's tenant.
func drawPerson(s *scenario, d dice) {
	first := s.teams[0]
	first.user = oneOf(d, "", "script")
	s.teams = append(s.teams, &team{tenantSpec: first.tenantSpec, sender: sender{user: person}, model: mainModel, workers: 1, tokens: 4, pause: time.Second})
}

func (w *world) checkLoggedUser(r *request) {
	if r.user == "" || r.api == nil || !r.succeeded || len(r.lines) != 1 {
		return
	}
	want := ""
	if w.ever("access-log-user", true) {
		want = cmp.Or(w.signedInAs(r), r.user)
	}
	w.expect(promiseLoggedUser, r.lines[0].User == want, "want the user %q: %v", want, r)
}

// checkUsers checks how many requests of a tenant's backlog overtook a request of the end user
// person. One may do so in the round-robin round in which the request arrived, and one in the next.
// Each additional node may admit one more before it learns of the queued request.
func (h *sideHistory) checkUsers() {
	for _, t := range h.turns {
		if t.user != person || t.waiting.length() <= onItsWay {
			continue
		}
		ahead := countTurns(h.turns, func(other turn) bool {
			return other.tenant == t.tenant && t.waiting.widened(-onItsWay, -onItsWay).contains(other.running.from)
		})
		h.expectAtMost(promiseUsers, float64(ahead), float64(1+h.nodes), "requests of its tenant that went ahead of %v", t.request)
	}
}

// userHeader specifies the end user of two requests in three if the seed has the feature
// user-header.
const userHeader = "X-User"

// isNamedByProxy reports whether the request has tenantHeader in place of a key.
func (w *world) isNamedByProxy(r *request) bool {
	return w.settings["tenant-header"] != nil && r.tenantName() != "" && r.number%2 == 0 && r.header.Get("Authorization") == ""
}

// signedInAs returns the request's userHeader, or "".
func (w *world) signedInAs(r *request) string {
	if !w.has("user-header") || r.number%3 == 0 {
		return ""
	}
	return fmt.Sprint("employee-", r.number%3)
}

// personOf returns the user, within the tenant, whose per_user limits the request counts toward.
// Each tenant has one key.
func (w *world) personOf(r *request) string {
	if w.isNamedByProxy(r) {
		return cmp.Or(w.signedInAs(r), "unidentified clients")
	}
	return cmp.Or(w.signedInAs(r), "its key")
}

// drawPerUserLimits sets per_user limits. It skips the second tenant, which drawModestTenant may
// use.
func drawPerUserLimits(s *scenario, d dice) {
	for i, t := range s.withTenants() {
		if i != 1 {
			t.PerUser.Concurrent = d.between(1, 3)
		}
	}
}

// wasNearOwnLimit reports whether the request's end user had enough concurrent requests to explain
// a rejection.
func (w *world) wasNearOwnLimit(r *request) bool {
	concurrent := 0
	for _, other := range w.beside(r) {
		if other.tenant == r.tenant && w.personOf(other) == w.personOf(r) {
			concurrent++
		}
	}
	return r.tenant.PerUser.Concurrent > 0 && concurrent >= r.tenant.PerUser.Concurrent
}

func (w *world) checkPerUser(t *tenantSpec) {
	limit, isChecked := t.PerUser.Concurrent, make(map[string]bool)
	for _, first := range w.requests {
		name := w.personOf(first)
		if limit == 0 || first.tenant != t || isChecked[name] {
			continue
		}
		isChecked[name] = true
		most, at := w.peak(func(r *request, _ *visit) bool { return r.tenant == t && w.personOf(r) == name })
		if most > 0 {
			w.expect(promisePerUser, most <= limit, "%s of %s had %d requests at %v, want %d at most", name, t.Name, most, at, limit)
		}
	}
}
