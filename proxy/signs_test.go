package proxy

import (
	"bufio"
	"io"
	"net/http"
	"strings"
	"testing"
	"testing/synctest"
	"time"
)

func cardOwnedBy(owner string) string { return `{"id":"m","owned_by":"` + owner + `"}` }

// pausesBetween streams a text, and after a pause the rest.
func pausesBetween(first string, pause time.Duration, rest string) http.HandlerFunc {
	return streamAPIs["chat"].sends(first, delayed(pause, func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, rest) }))
}

func TestEmptyAnswerIsWholeUnlessItMayBeAnAbort(t *testing.T) {
	api := streamAPIs["responses"]
	for owner, tokens := range map[string]string{"llamacpp": "0", "library": "0", "vllm": "500"} {
		atBothDoors(t, owner, func(f *virtualFleet) {
			stream := api.opening + "event: response.completed\n" + `data: {"response":{"usage":{"input_tokens":9,"output_tokens":` + tokens + "}}}\n\n"
			f.addListing("a", cardOwnedBy(owner), api.sends(stream, nil))
			if r := f.ask(api.path, api.body("hi")); r.text != stream || r.took > 100*time.Millisecond {
				f.Error(r)
			}
			f.wantCounts(0, `kvca_attempts_total{end="whole"} 1`)
		})
	}
}

func TestProgressOfPrefillPassesAtOnce(t *testing.T) {
	progress := `data: {"choices":[{"index":0,"delta":{"role":"assistant","content":null}}],"prompt_progress":{"processed":0}}` + "\n"
	inVirtualFleet(t, "", func(f *virtualFleet) {
		f.addListing("a", cardOwnedBy("llamacpp"), pausesBetween(progress+"\n", 3*time.Second, chatEnd("stop")))
		time.Sleep(5 * time.Second) // its /props is as slow
		began := time.Now()
		resp, err := f.http.Post("http://gateway"+chatPath, plainJSON, strings.NewReader(streamAPIs["chat"].body("hi")))
		f.must(err)
		defer resp.Body.Close()
		if line, _ := bufio.NewReader(resp.Body).ReadString('\n'); line != progress || time.Since(began) > time.Second {
			f.Errorf("got %q after %v", line, time.Since(began))
		}
	})
}

func TestInterruptedChatOfSGLangIsNotWhole(t *testing.T) {
	api, card := streamAPIs["chat"], cardOwnedBy("sglang")
	end := `data: {"choices":[{"index":0,"delta":{},"finish_reason":"server_interrupted"}]}` + "\n\ndata: [DONE]\n\n"
	inVirtualFleet(t, "full queue", func(f *virtualFleet) {
		f.addListing("a", card, pausesBetween("", time.Second, end))
		done := f.begin(chatPath, api.body("hi"))
		f.add("b", chatAnswer)
		f.want(<-done, 200, "fine")
		f.wantCounts(0, `kvca_attempts_total{end="refused"} 1`)
	})
	atBothDoors(t, "failure", func(f *virtualFleet) {
		f.addListing("a", card, pausesBetween(roleChunk+chunk, time.Second, end))
		f.want(f.ask(chatPath, api.body("hi")), 200, chunk, "stream_broken")
	})
	for name, before := range map[string]string{"aborted while waiting": roleChunk, "aborted while running": roleChunk + chunk} {
		inVirtualFleet(t, name, func(f *virtualFleet) {
			f.addListing("a", card, pausesBetween(before, 50*time.Millisecond, end)).route("/abort_request", status(200))
			done := f.begin(chatPath, api.body("hi"))
			f.want(f.ask("/abort_request", `{"abort_all":true}`), 200)
			if r := <-done; r.text != before+end {
				f.Error(r)
			}
			f.wantCounts(0, `kvca_attempts_total{end="aborted"} 1`)
		}, with(withAbortPaths))
	}
}

func TestRoleEndsPrefillWhereItComesWithTheFirstToken(t *testing.T) {
	for owner, want := range map[string]float64{"sglang": 10_000, "vllm": 10_000, "vllm-frontend-rs": 2500} {
		atBothDoors(t, owner, func(f *virtualFleet) {
			f.addListing("a", cardOwnedBy(owner), delayed(time.Second, pausesBetween(roleChunk, 3*time.Second, chatEnd("tool_calls"))))
			f.want(f.ask(chatPath, streamAPIs["chat"].body(long(1, 40_000))), 200)
			synctest.Wait()
			if speed := float64(f.prefillSpeed("a").Value); speed < .9*want || speed > 1.1*want {
				f.Errorf("learned %v tokens a second, want %v", speed, want)
			}
		})
	}
}
