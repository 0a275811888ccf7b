package backend

import (
	"bytes"
	"io"
	"net/http"
	"os"
	"slices"
	"strings"
	"testing"
	"testing/synctest"
	"time"

	"kvca/cmd/kvca/test/simtest"
)

// addWithKey starts an engine that accepts key, and adds it with a key file that contains text.
func (e *secureEngine) addWithKey(key, text string) (b *Backend, file string) {
	e.keys = []string{key}
	e.start(nil)
	file = simtest.WriteFile(e.t, "engine.key", text)
	return e.add("http", Config{APIKeyFile: file}), file
}

// takeKeys sets the keys that the engine accepts. It first lets any probe of the same instant
// finish, which could otherwise see both keys rejected.
func (e *secureEngine) takeKeys(keys ...string) {
	synctest.Wait()
	e.set(func() { e.keys = keys })
}

func (e *secureEngine) wantRefusals(least, most int) {
	e.t.Helper()
	e.set(func() {
		if e.refused < least || e.refused > most {
			e.t.Errorf("the engine has refused %d requests, want %d to %d", e.refused, least, most)
		}
	})
}

func TestEngineThatRefusesBothKeysIsProbedAtTheUsualPace(t *testing.T) {
	withSecureEngine(t, func(_ *testing.T, e *secureEngine) {
		e.guardsAll = true
		e.addWithKey("neither", "new\nold")
		time.Sleep(25 * time.Second)
		e.wantRefusals(30, 90) // about one probe a second, with two keys
	})
}

func TestEngineKeepsItsOldKeyUntilItRefusesIt(t *testing.T) {
	for _, text := range []string{"new\n", "new\nold\n"} {
		withSecureEngine(t, func(t *testing.T, e *secureEngine) {
			_, file := e.addWithKey("old", "old\n")
			rewrite(t, file, text)
			time.Sleep(time.Minute)
			e.wantRefusals(1, 1) // one probe tries the new key
			e.wantPost(200, "old")
			e.takeKeys("new")
			e.wantPost(200, "old", "new")
			e.wantPost(200, "new")
			e.takeKeys("old") // the rollout is reverted
			e.wantPost(200, "new", "old")
			if status := e.Get("e").Status(); e.slots.voided("e") > 0 || status.Reason != "" {
				t.Errorf("%d voids, and the status %+v", e.slots.voided("e"), status)
			}
		})
	}
}

func TestEngineThatAcceptsBothKeysGetsTheNewOne(t *testing.T) {
	withSecureEngine(t, func(t *testing.T, e *secureEngine) {
		b, file := e.addWithKey("old", "old")
		e.takeKeys("old", "new")
		rewrite(t, file, "new")
		time.Sleep(followTime)
		e.wantPost(200, "new")
		if got := b.Config().APIKey; got != "new" {
			t.Errorf("Config has the key %q", got)
		}
	})
}

func TestKeyThatLeavesTheFileIsDroppedOnceTheEngineHasAnother(t *testing.T) {
	withSecureEngine(t, func(t *testing.T, e *secureEngine) {
		_, file := e.addWithKey("new", "new\nold")
		rewrite(t, file, "new")
		time.Sleep(followTime)
		e.takeKeys("old")
		e.wantPost(401, "new")
	})
}

// A data plane sends the header that Outgoing returns, and never tries another key.
func TestProbesFindTheKeyThatTheEngineAccepts(t *testing.T) {
	for _, refusal := range []int{http.StatusUnauthorized, http.StatusForbidden} {
		withSecureEngine(t, func(t *testing.T, e *secureEngine) {
			e.refusal = refusal
			b, _ := e.addWithKey("old", "new\nold")
			want := func(key string) {
				t.Helper()
				e.wantAvailable()
				if _, header := b.Outgoing("/v1/completions", nil); header.Get("Authorization") != "Bearer "+key {
					t.Errorf("after %d the header is %q, want the key %s", refusal, header.Get("Authorization"), key)
				}
			}
			want("old")
			ReadModels([]*Backend{b}) // so that the next regular read is seconds away
			e.takeKeys("new")
			b.ReportRefusedKey("/v1/completions", refusal)
			time.Sleep(2 * time.Second)
			want("new")
		})
	}
}

func TestRequestIsNotRepeatedAfterForbidden(t *testing.T) {
	withSecureEngine(t, func(_ *testing.T, e *secureEngine) {
		e.onPost = func(w http.ResponseWriter, _ *http.Request) { w.WriteHeader(http.StatusForbidden) }
		e.addWithKey("new", "new\nold")
		e.wantPost(403, "new")
	})
}

func TestRequestWithTheSecondKeyHasItsWholeBody(t *testing.T) {
	withSecureEngine(t, func(t *testing.T, e *secureEngine) {
		b, _ := e.addWithKey("old", "new\nold")
		e.takeKeys("new")
		body := bytes.Repeat([]byte("0123456789abcdef"), 4<<10)
		resp, err := b.PostOnce(t.Context(), "/v1/completions", nil, body)
		if err != nil {
			t.Fatal(err)
		}
		defer resp.Body.Close()
		if got, err := io.ReadAll(resp.Body); err != nil || !bytes.Equal(got, body) {
			t.Errorf("status %d, %d bytes, %v", resp.StatusCode, len(got), err)
		}
	})
}

func TestAdminKeyFileIsFollowed(t *testing.T) {
	withSecureEngine(t, func(t *testing.T, e *secureEngine) {
		e.start(nil)
		file := simtest.WriteFile(t, "admin.key", "old")
		b := e.add("http", Config{AdminKeyFile: file})
		rewrite(t, file, "new\nold")
		time.Sleep(followTime)
		for key, want := range map[string][]string{"old": {"new", "old"}, "new": {"new"}} {
			e.set(func() { e.keys, e.posts = []string{key}, nil })
			resp, err := b.DoAsAdmin(t.Context(), http.MethodPost, "/v1/load_lora_adapter", nil, nil)
			if err != nil {
				t.Fatal(err)
			}
			resp.Body.Close()
			if resp.StatusCode != http.StatusOK || !slices.Equal(e.posts, want) {
				t.Errorf("got %d with %q, want 200 with %q", resp.StatusCode, e.posts, want)
			}
		}
	})
}

func TestDamagedKeyFileIsLoggedOnceAndChangesNothing(t *testing.T) {
	withSecureEngine(t, func(t *testing.T, e *secureEngine) {
		_, file := e.addWithKey("old", "old")
		for i, text := range []string{"", "a\nb\nc\n", "a\x01b", "deleted"} {
			rewrite(t, file, text)
			if text == "deleted" {
				os.Remove(file)
			}
			time.Sleep(time.Minute)
			e.wantPost(200, "old")
			if n := strings.Count(e.logged(), "level=ERROR"); n != i+1 || !slices.Equal(e.RefusedFiles(), []string{"api_key_file"}) {
				t.Fatalf("%q: refused %q, and the log is\n%s", text, e.RefusedFiles(), e.logged())
			}
		}
		rewrite(t, file, "old")
		time.Sleep(followTime)
		if len(e.RefusedFiles()) > 0 || strings.Contains(e.logged(), "credentials changed") {
			t.Errorf("restored: refused %q, and the log is\n%s", e.RefusedFiles(), e.logged())
		}
	})
}

func TestReloadFilesReadsAtOnce(t *testing.T) {
	withSecureEngine(t, func(t *testing.T, e *secureEngine) {
		_, file := e.addWithKey("old", "old")
		e.takeKeys("new")
		rewrite(t, file, "new")
		if err := e.ReloadFiles(); err != nil {
			t.Fatal(err)
		}
		if status, err := post(t.Context(), e.Get("e")); status != http.StatusOK {
			t.Errorf("got %d, %v", status, err)
		}
		rewrite(t, file, "")
		if err := e.ReloadFiles(); err == nil || !strings.Contains(err.Error(), "api_key_file") {
			t.Errorf("an empty file: %v", err)
		}
	})
}

func TestAnotherKeyFileChangesABackendInPlace(t *testing.T) {
	withSecureEngine(t, func(t *testing.T, e *secureEngine) {
		b, before := e.addWithKey("old", "old")
		next := b.Config()
		next.APIKey, next.APIKeyFile = "new", simtest.WriteFile(t, "other.key", "new")
		if err := e.Change(next); err != nil || !b.Config().Tunable(next) {
			t.Fatalf("not changed in place: %v", err)
		}
		os.Remove(before)
		time.Sleep(followTime)
		e.wantPost(200, "old")
		e.takeKeys("new")
		e.wantPost(200, "old", "new")
		if refused := e.RefusedFiles(); len(refused) > 0 {
			t.Errorf("the old file is still followed: %q", refused)
		}
		if err := e.Remove("e"); err != nil {
			t.Fatal(err)
		}
		os.Remove(next.APIKeyFile)
		if err := e.ReloadFiles(); err != nil {
			t.Errorf("the file of a removed backend is still followed: %v", err)
		}
	})
}

// A discovery source reads its key once at startup, but keeps adding backends for months.
func TestNewBackendTakesItsKeyFromTheFileIfItCan(t *testing.T) {
	for text, want := range map[string]string{"new": "new", "": "old"} {
		withSecureEngine(t, func(t *testing.T, e *secureEngine) {
			e.start(nil)
			e.add("http", Config{APIKey: "old", APIKeyFile: simtest.WriteFile(t, "engine.key", text)})
			e.wantPost(200, want)
		})
	}
}
