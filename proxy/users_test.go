package proxy

import (
	"net/http"
	"slices"
	"testing"
	"time"

	"kvca/proxy/backend"
	"kvca/proxy/tenant"
	"kvca/router/fleet"
	"kvca/router/queue"
)

// chatWith is a chat with further members, each of which ends with a comma.
func chatWith(members string) string { return "{" + members + chat("hi")[1:] }

func TestEndUserComesFromHeadersOrElseFromTheBody(t *testing.T) {
	const owner, endUser = "x-litellm-user_api_key_user_id", "x-litellm-user_api_key_end_user_id"
	var last lastRecord
	atBothDoors(t, "names", func(f *virtualFleet) {
		f.add("a", chatAnswer)
		for _, c := range []struct {
			want, members string
			header        []string
		}{
			{"", `"user":7,"metadata":null,`, nil},
			{"ann", `"user":"other",`, []string{"X-OpenWebUI-User-Id", "ann", endUser, "other"}},
			{"bob", "", []string{owner, "other", endUser, "bob"}},
			{"cy", "", []string{owner, "cy"}},
			{"di", `"user":"other","safety_identifier":"di",`, nil},
			{"web_session_1", `"user":"web_session_1","metadata":{"user_id":"other"},`, nil},
			{"f0", `"metadata":{"user_id":"{\"device_id\":\"f0\",\"session_id\":\"1\"}"},`, nil},
			{"user_f0_account_", `"metadata":{"user_id":"user_f0_account__session_1"},`, nil},
		} {
			f.want(f.ask(chatPath, chatWith(c.members), c.header...), 200)
			if got := last.Load().User; got != c.want {
				f.Errorf("%s with %q is of %q, want %q", c.members, c.header, got, c.want)
			}
		}
		f.ask("/v1/embeddings", `{"model":"m","input":"x","user":"gil"}`)
		if got := last.Load().User; got != "gil" {
			f.Errorf("an embedding is of %q, want gil", got)
		}
	}, last.option())
}

func TestOrderOfUsersAndServiceTiers(t *testing.T) {
	type sent struct{ tenant, members string }
	flood, flex, late := sent{"early", `"user":"script",`}, sent{"early", `"service_tier":"flex",`}, sent{"late", ""}
	tenants := with(func(c *rigConfig) { c.Tenants = people{"early": {Name: "early"}, "late": {Name: "late", Class: 9}} })
	for name, c := range map[string]struct {
		requests []sent
		turns    []int
	}{
		"users take turns":            {[]sent{flood, flood, flood, flood, {"early", `"user":"ann",`}}, []int{1, 2, 4, 5, 3}},
		"flex goes after all classes": {[]sent{flex, flex, late, late}, []int{1, 4, 2, 3}},
		"nothing raises a class":      {[]sent{flood, {"late", `"user":"ann","service_tier":"priority",`}, flood, flood}, []int{1, 4, 2, 3}},
	} {
		atBothDoors(t, name, func(f *virtualFleet) {
			f.add("a", delayed(time.Second, chatAnswer))
			var pending []<-chan reply
			for _, r := range c.requests {
				pending = append(pending, f.begin(chatPath, chatWith(r.members), "Authorization", r.tenant))
			}
			var turns []int
			for _, done := range pending {
				turns = append(turns, int((<-done).took/time.Second))
			}
			if !slices.Equal(turns, c.turns) {
				f.Errorf("the requests had the turns %v, want %v", turns, c.turns)
			}
		}, withQueue(1), tenants)
	}
}

// The engine holds 100 kB, and two prompts of 60 kB wait. Only a lone user may leave the second one in the engine's own queue.
func TestNewRivalHoldsBackRequestsThatWaitAlready(t *testing.T) {
	team := tenant.Tenant{Name: "team"}
	for name, c := range map[string]struct {
		user     string
		reloaded []tenant.Tenant
		want     int
	}{
		"the same user":   {"script", []tenant.Tenant{team}, 4},
		"a second user":   {"ann", []tenant.Tenant{team}, 3},
		"a second tenant": {"script", []tenant.Tenant{team, {Name: "other"}}, 3},
	} {
		inVirtualFleet(t, name, func(f *virtualFleet) {
			e := f.start("a", delayed(5*time.Second, answers(200, "application/json", `{"choices":[{"message":{"content":"a"},"finish_reason":"stop"}]}`)))
			f.register(backend.Config{ID: "a", CacheTokens: 25_000})
			var pending []<-chan reply
			for i, bytes := range []int{110_000, 60_000, 60_000} {
				pending = append(pending, f.begin(chatPath, chat(long(i, bytes)), "Authorization", "Bearer team", "X-OpenWebUI-User-Id", "script"))
			}
			time.Sleep(4 * time.Second)
			f.proxy.RequireKeys(listPeople(c.reloaded...))
			pending = append(pending, f.begin(chatPath, chat("hi"), "Authorization", "Bearer team", "X-OpenWebUI-User-Id", c.user))
			time.Sleep(5 * time.Second)
			if sent := int(e.served.Load()); sent != c.want {
				f.Errorf("the engine has got %d requests, want %d", sent, c.want)
			}
			for _, done := range pending {
				f.want(<-done, 200)
			}
		}, withQueue(fleet.AutoMaxActive), withRoster(team))
	}
}

func TestFullQueueRefusesTheModelThatFillsIt(t *testing.T) {
	inVirtualFleet(t, "an upload", func(f *virtualFleet) {
		f.addListing("a", `{"id":"m"},{"id":"embedder"}`, delayed(time.Second, chatAnswer))
		var last <-chan reply
		for range 4 {
			last = f.begin("/v1/embeddings", `{"model":"embedder","input":"x"}`)
		}
		f.want(f.ask(chatPath, chat("hi")), 200)
		f.want(<-last, 429, "queue_full")
	}, withQueue(1), with(func(c *rigConfig) { c.Queue = queue.New(queue.Config{MaxWaiting: 3}, nil) }))
}

func TestFlexLowersTheEnginePriorityOnlyWithAQueue(t *testing.T) {
	for maxActive, want := range []string{"100", "0"} {
		inVirtualFleet(t, want, func(f *virtualFleet) {
			f.add("a", func(w http.ResponseWriter, r *http.Request) {
				answers(200, "application/json", "["+r.Header.Get("X-Gateway-Priority")+"]")(w, r)
			})
			f.want(f.ask(chatPath, chatWith(`"service_tier":"flex",`), "Authorization", "lab"), 200, "["+want+"]")
		}, withQueue(maxActive), with(func(c *rigConfig) {
			c.EnginePriority = true
			c.Tenants = people{"lab": {Name: "lab", Priority: 100}}
		}))
	}
}
