package combinations

import (
	"time"

	"kvca/router/queue/waitlist"
)

// sender is who stands behind a tenant's key. The zero value names no user, and has the tenant's class.
type sender struct {
	user   string
	isFlex bool
}

// person is the end user who sends one request at a time beside its team's backlog.
const person = "person"

// drawSender is for rough seeds.
func (s *scenario) drawSender(d dice) (by sender) {
	if s.has("end-users") {
		by.user = oneOf(d, "", "script", "script", person, d.letters(8))
	}
	by.isFlex = s.has("flex") && d.chance(0.4)
	return by
}

// nameSender puts the request's sender into its header or the members of its body.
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

// drawPerson adds a person to the first team's tenant.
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
		want = r.user
	}
	w.expect(promiseLoggedUser, r.lines[0].User == want, "want the user %q: %v", want, r)
}

// checkUsers counts the requests of a team's backlog that went ahead of its person: one in the round of the person's arrival,
// and one in the next. Each further node may admit one before it has heard of the waiter.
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
