package proxy

import (
	"strings"
	"testing"

	"kvca/proxy/request/setup"
)

func TestAWrongPathIsAnsweredWithTheOneThatWasMeant(t *testing.T) {
	g := newRig(t, 1, with(func(c *rigConfig) { c.Paths = []string{"/run"} }))
	for path, want := range map[string]string{
		"/chat/completions":                      "/v1/chat/completions",
		"/v1/v1/messages":                        "/v1/messages",
		"/v1/chat/completions/":                  "/v1/chat/completions",
		"/llm/v1/responses":                      "/v1/responses",
		"/responses/resp_1/cancel":               "/v1/responses/resp_1/cancel",
		"/openai/deployments/m/chat/completions": "/v1/chat/completions",
		"/v1/run":                                "/run",
	} {
		if text := g.expect(404, path, "{}"); codeOf(t, text) != "unknown_path" || !strings.Contains(text, "Did you mean "+want+"?") {
			t.Errorf("%s: %s", path, text)
		}
	}
	for _, path := range []string{"/v1/nothing", "/v1", "/v1/responses/a%20b", "/v1/responses/..%2f", "/" + strings.Repeat("x/", setup.MaxGuessed) + "run"} {
		if text := g.expect(404, path, "{}"); strings.Contains(text, "Did you mean") || !strings.Contains(text, "--path") {
			t.Errorf("%s: %s", path, text)
		}
	}
}

func TestPollOfAVideoJobSaysThatItIsNotSupported(t *testing.T) {
	g := newRig(t, 1, with(func(c *rigConfig) { c.Paths = []string{setup.VideoJobsPath} }))
	if text := g.expect(404, setup.VideoJobsPath+"/video_1/content", ""); !strings.Contains(text, "Video jobs can't") {
		t.Error(text)
	}
}

func TestPathOfTheOperatorReplacesALaterRoute(t *testing.T) {
	atBothDoors(t, "finish_session", func(f *virtualFleet) {
		f.add("a", chatAnswer).route("/finish_session", answers(200, "text/plain", "the engine's own"))
		f.want(f.ask("/finish_session?session_id=s", "{}"), 200, "the engine's own")
		if !f.proxy.AnswersHealth("/readyz") {
			f.Error("an engine is to answer /readyz")
		}
	}, with(func(c *rigConfig) { c.Paths = []string{"/finish_session", "/readyz"} }))
}

func TestOllamasPullIsSentToEachServer(t *testing.T) {
	inVirtualFleet(t, "commands", func(f *virtualFleet) {
		for _, path := range []string{"/api/pull", "/api/create", "/api/blobs/sha256:00"} {
			if r := f.ask(path, `{"model":"m"}`); !r.has(404, "at each server") || strings.Contains(r.text, "--path") {
				f.Error(r)
			}
		}
	})
}
