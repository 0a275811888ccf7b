package main

import (
	"bytes"
	"encoding/json"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"os"
	"path/filepath"
	"strconv"
	"strings"
	"testing"
	"time"

	"kvca/cmd/kvca/node/config"
	"kvca/cmd/kvca/statusview"
	"kvca/cmd/kvca/test/simtest"
)

// hostile is a name that clears the screen, sets the window title, forges a table row, reverses the
// text direction, and contains the one-byte form of an escape sequence.
const hostile = "m\x1b[2J\x1b]0;title\x07\ngpu-9\tforged\r\u202e\u009b2J\x7f"

// commands are control characters that no response may bring to a terminal.
const commands = "\x1b\x07\r\u202e\u009b\x7f"

func TestJSONLogAndErrorsEscapeControlCharacters(t *testing.T) {
	var out bytes.Buffer
	config.NewLogger(&out, "json", slog.LevelInfo).Info("refused", "model", hostile)
	var line struct{ Model string }
	if err := json.Unmarshal(out.Bytes(), &line); err != nil || line.Model != hostile {
		t.Errorf("the log says %q: %v", line.Model, err)
	}
	path := filepath.Join(t.TempDir(), "kvca.yaml")
	if err := os.WriteFile(path, []byte(strconv.Quote(hostile)+": 1\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	_, errs, _ := kvca(t, "", "config", "check", path)
	if text := out.String() + errs; strings.ContainsAny(text, commands) || !strings.Contains(errs, "no such key") {
		t.Errorf("%q", text)
	}
}

// hostileNode starts a fake node whose responses all contain names with terminal control sequences.
func hostileNode(t *testing.T, status int) string {
	t.Helper()
	text, err := json.Marshal(hostile)
	if err != nil {
		t.Fatal(err)
	}
	answer := strings.ReplaceAll(`{"node":X,"cluster":X,"version":X,"members":[{"name":X,"state":"alive","link":X,"address":X,"differs":X}],
		"backends":[{"id":X,"url":X,"models":[X],"health":X,"owner":X,"generation":18446744073709551615,"peers":{X:X}}],
		"tokens":{"status":X,"sources":[{"backend":X,"by":X,"state":X,"problem":X}],"tokenizers":[{"model":X,"way":X}],"distrusted":[X],"lost":[X]},
		"backend":X,"reason":X,"candidates":[{"backend":X,"why":X}],"error":{"message":X},
		"matched":1,"missing_nodes":[X],"requests":[{"request_id":X,"model":X,"tenant":X,"user":X,"timeline":[{"stage":X,"ms":-1e300}],"failed_attempts":[{"backend":X}]}]}`, "X", string(text))
	s := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		w.WriteHeader(status)
		if r.URL.Path == "/cluster/status" {
			io.WriteString(w, strings.Replace(answer, `"tokens"`, `"index"`, 1))
			return
		}
		io.WriteString(w, answer)
	}))
	t.Cleanup(s.Close)
	return s.URL
}

func TestControlCharactersFromNodesNeverReachTheTerminal(t *testing.T) {
	good, bad := hostileNode(t, http.StatusOK), hostileNode(t, http.StatusTeapot)
	for _, args := range [][]string{
		{"status", "--admin", good, "--details"},
		{"status", "--admin", good, "--json"},
		{"explain", "--admin", good},
		{"explain", "--admin", good, "--json"},
		{"status", "--admin", bad},
		{"explain", "--admin", bad},
		{"requests", "--admin", good},
		{"requests", "--admin", good, "id"},
		{"requests", "--admin", good, "--json"},
	} {
		out, errs, _ := kvca(t, aChat, args...)
		if all := out + errs; strings.ContainsAny(all, commands) || strings.Contains(all, "\ngpu-9") || !strings.Contains(all, `\u001b[2J`) {
			t.Errorf("%v prints %q", args, all)
		}
		if args[len(args)-1] == "--json" && !json.Valid([]byte(out)) {
			t.Errorf("%v is no JSON: %q", args, out)
		}
		if args[0] == "status" && args[2] == good && !strings.Contains(out, "18446744073709551615") {
			t.Errorf("%v lost digits of a number: %q", args, out)
		}
	}
	for _, url := range []string{good, bad} {
		p := statusview.Screen{At: time.Now(), Options: statusview.Options{Width: 500, Height: 50}}
		p.Status, _, p.Fault = fetchStatus(t.Context(), adminClient{base: url})
		var screen bytes.Buffer
		if err := draw(&screen, p.Lines()); err != nil {
			t.Fatal(err)
		}
		if text := screen.String(); strings.Contains(text, "\x1b[2J") || strings.ContainsAny(text, "\x07\u202e\u009b\x7f") {
			t.Errorf("--watch draws %q", text)
		}
	}
}

func TestOnlyLongWorkShowsProgress(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		for work, want := range map[time.Duration]string{5 * time.Second: "", 25 * time.Second: "10s: busy\n20s: busy\n"} {
			var out simtest.Log
			stop := showProgress(&out, func() string { return "busy" })
			time.Sleep(work)
			stop()
			if out.String() != want {
				t.Errorf("%v of work shows %q, want %q", work, out.String(), want)
			}
		}
	})
}
