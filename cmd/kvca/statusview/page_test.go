package statusview

import (
	"encoding/json"
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/proxy/backend"
	"kvca/proxy/status/accounting"
	"kvca/proxy/status/clusterstatus"
	"kvca/proxy/status/finding"
	"kvca/router/fleet"
	"kvca/state"
)

func written(t *testing.T, s *clusterstatus.Status, o Options) string {
	t.Helper()
	var out strings.Builder
	if err := Write(&out, s, o); err != nil {
		t.Fatal(err)
	}
	return out.String()
}

func TestWriteShowsEachPartAndInternalsOnlyAsDetails(t *testing.T) {
	for _, c := range []struct {
		status, want string
		detail       bool
	}{
		{status: `{"summary":{"level":"fault","text":"The node's line","problems":[{"text":"one"},{"level":"warning","text":"two"}]}}`, want: "The node's line Warning: two"},
		{status: `{"node":"gw-1","not_ready":"it has no backend"}`, want: "gw-1 is not ready: it has no backend"},
		{
			status: `{"discovery":[{"source":"k8s://a","state":"unreachable","backends":2,"error":"refused","borrowed_from":"gw-2","models":["llama"]}]}`,
			want:   "k8s://a unreachable 2 never llama k8s://a: refused k8s://a: the list of gw-2",
		},
		{status: `{"picker_refusals":[{"reason":"no_path","streams":5,"from":"a:4711","message":"want :path"}]}`, want: "5 streams as no_path, the latest from a:4711: want :path"},
		{status: `{"queue":{"shares":[{"model":"m","slots":8,"tenant":"team","class":1,"weight":2,"reserved":2,"held":3,"waiting":7,"due":4}]}}`, want: "team m 1 2 2 of 8 3 of 8 7", detail: true},
		{status: `{"queue":{"auto":true,"shares":[{"model":"m","slots":20000,"tenant":"team","class":1,"weight":2,"reserved":2000,"held":9000,"waiting":7,"due":10000}]}}`, want: "team m 1 2 10% 45% 7", detail: true},
		{status: `{"backends":[{"id":"a","room":{"limit":"memory","full":true,"memory":0.78,"prefill_s":1.5}}]}`, want: "SLOTS a 78% 1.5 s -", detail: true},
		{status: `{"backends":[{"id":"a","health":"healthy","room":{"limit":"memory","full":true}}]}`, want: "healthy memory (full)"},
		{status: `{"usage":{"tenants":[{"name":"a","tpot_ms":170,"share":0.1,"room_share":0.7,"due_share":0.75}]}}`, want: "TPOT WAITING SHARE DUE a 0 0 - - 170 ms 0 70% 75%"},
		{status: `{"usage":{"tenants":[{"name":"a"}],"models":[{"name":"m"}]}}`, want: "MODEL REQUESTS", detail: true},
		{status: `{"queue":{"problem":"set --max-active"}}`, want: "Warning: set --max-active"},
		{status: `{"usage":{"lacks":["gw-2"],"tenants":[{"name":"(none)"}],"models":[{"name":"m"}]}}`, want: "Requests of gw-2 are missing (stopped, restarted or not responding). MODEL REQUESTS"},
		{
			status: `{"backends":[{"id":"a","capacity":{"kind":{"value":"slots","from":"engine"},"slots":{"value":2,"from":"configured"},"loaded_models":{"value":["m"],"from":"engine"}}}]}`,
			want:   "a slots (engine) - 2 (configured) - - m", detail: true,
		},
		{
			status: `{"backends":[{"id":"plain"},{"id":"wide","ranks":[{"requests":3,"cache_tokens":500},{"rank":1,"requests":7}]}]}`,
			want:   "REQUESTS ON EACH wide 2 500 3, 7", detail: true,
		},
		{
			status: `{"cache":{"window_s":600,"saved_tokens":12345,"lacks":["gw-2"],"models":[{"model":"speech","text":"Nothing."},` +
				`{"model":"m","cached_tokens":1,"text":"The line.","remedies":[{"cause":"lost","text":"The remedy."}]}]}}`,
			want: "saved 12.3k prompt tokens since the running nodes started. m, last 10 minutes: The line. What to do (lost): The remedy. Requests of gw-2 are missing (stopped, restarted or not responding).",
		},
		{status: `{"reservations":{"held":3}}`, want: "reservations: 3 open", detail: true},
	} {
		var s clusterstatus.Status
		if err := json.Unmarshal([]byte(c.status), &s); err != nil {
			t.Fatal(err)
		}
		for _, details := range []bool{false, true} {
			got := strings.Join(strings.Fields(written(t, &s, Options{Details: details})), " ")
			if strings.Contains(got, c.want) != (details || !c.detail) {
				t.Errorf("with details %v, and looking for %q: %s", details, c.want, got)
			}
		}
	}
}

func TestWriteDropsNoWordAndSplitsNoFigureInANarrowTerminal(t *testing.T) {
	s := busy(3, 2)
	s.Findings = []finding.Finding{{Kind: "slow_engine", Problem: strings.Repeat("It takes 22.0 s, not less. ", 20)}}
	whole := written(t, s, Options{Details: true})
	for width := 40; width <= 120; width++ {
		text := written(t, s, Options{Width: width, Details: true})
		tooWide := slices.ContainsFunc(strings.Split(text, "\n"), func(line string) bool { return len(line) > width })
		lost := slices.ContainsFunc(strings.Fields(whole), func(word string) bool { return !strings.Contains(text, word) })
		if tooWide || lost || strings.Count(text, "22.0 s") != strings.Count(whole, "22.0 s") {
			t.Fatalf("at %d columns:\n%s", width, text)
		}
	}
}

func TestWriteListsAllTenantsOnlyAsDetails(t *testing.T) {
	s := busy(50, 1)
	if text := written(t, s, Options{}); strings.Count(text, "team-") != maxUsageRows || !strings.Contains(text, "... 30 more tenants") {
		t.Errorf("got:\n%s", text)
	}
	if n := strings.Count(written(t, s, Options{Details: true}), "team-"); n != 50 {
		t.Errorf("the details have %d of 50 tenants", n)
	}
}

func TestShortCountTakesSixCharactersAtMost(t *testing.T) {
	for n, want := range map[int64]string{0: "0", 9999: "9999", 12_345: "12.3k", 999_949: "999.9k", 999_951: "1.0M", 1 << 62: "4.6E"} {
		if got := shortCount(n); got != want {
			t.Errorf("%d is %s, want %s", n, got, want)
		}
	}
}

// busy returns the status of a cluster with the given numbers of tenants and backends.
func busy(tenants, backends int) *clusterstatus.Status {
	s := &clusterstatus.Status{Node: "gw-1", Cluster: "kvca", Version: "1.2.3", Ready: true, Members: []state.Member{{Name: "gw-1", State: "alive", Link: "self"}}}
	row := accounting.Row{Requests: 2670, Refused: 123_456, PromptTokens: 987_654_321, CachedShare: new(.794), FirstTokenP90: new(22020.), Waiting: 52, Share: new(1.)}
	s.Usage = &accounting.Overview{Total: row}
	for i := range tenants {
		row.Name = fmt.Sprint("team-", i)
		s.Usage.Tenants = append(s.Usage.Tenants, row)
	}
	row.Name = "meta-llama/Llama-3.1-8B-Instruct"
	s.Usage.Models = []accounting.Row{row}
	for i := range backends {
		s.Backends = append(s.Backends, clusterstatus.BackendStatus{Status: backend.Status{ID: fmt.Sprint("gpu-", i+1), Health: "healthy", Active: int64(i), Models: []string{"m"}}})
	}
	if backends > 0 {
		s.Backends[0].Health = "unhealthy"
		s.Backends[0].LastError = "health check answered 404"
	}
	return s
}

func TestScreenShortensAllTablesAndShowsFirstWhatIsWrong(t *testing.T) {
	screen := Screen{Status: busy(30, 40), At: time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC), Options: Options{Width: 80, Height: 24}}
	const want = `kvca status  03:04:05  (q or ctrl-C ends)
Fault: 1 backend unhealthy: gpu-1
Node gw-1 of cluster kvca, version 1.2.3, is ready.

Requests to all nodes: 2670 in the last minute, 0 running, 52 waiting.

TENANT  REQUESTS  429     TOKENS  CACHED  TTFT P90  TPOT  WAITING  SHARE
team-0  2670      123.5k  987.7M  79%     22.0 s    -     52       100%
team-1  2670      123.5k  987.7M  79%     22.0 s    -     52       100%
team-2  2670      123.5k  987.7M  79%     22.0 s    -     52       100%
team-3  2670      123.5k  987.7M  79%     22.0 s    -     52       100%
team-4  2670      123.5k  987.7M  79%     22.0 s    -     52       100%
... 25 more tenants, less busy

BACKEND  HEALTH     ACTIVE  BACKLOG  KV  CACHED  TTFT  TPOT
gpu-1    unhealthy  0       0        0%  -       -     -
gpu-40   healthy    39      0        0%  -       -     -
gpu-39   healthy    38      0        0%  -       -     -
gpu-38   healthy    37      0        0%  -       -     -
gpu-37   healthy    36      0        0%  -       -     -
... 35 more backends, less loaded

gpu-1 is unhealthy: health check answered 404`
	if got := strings.Join(screen.Lines(), "\n"); got != want {
		t.Errorf("got:\n%s", got)
	}
	screen.Fault = errors.New("ask the node: connection refused")
	if got := strings.Join(screen.Lines(), "\n"); !strings.Contains(got, "connection refused") {
		t.Errorf("the fault is not shown:\n%s", got)
	}
}

func TestScreenFitsEveryTerminalAndCutsNoFigure(t *testing.T) {
	longtest.SkipIfRaced(t)
	s := busy(30, 100)
	s.Members[0].Differs = strings.Repeat("ä", 300)
	for width := 2; width < 130; width++ {
		for _, height := range []int{0, 3, 24} {
			lines := (&Screen{Status: s, Options: Options{Width: width, Details: width%2 == 0, Height: height}}).Lines()
			if len(lines) > height || slices.ContainsFunc(lines, func(line string) bool { return utf8.RuneCountInString(line) >= width }) {
				t.Fatalf("this does not fit %d x %d:\n%s", width, height, strings.Join(lines, "\n"))
			}
			if text := strings.Join(lines, "\n"); strings.Count(text, " 22") != strings.Count(text, " 22.0 s") {
				t.Fatalf("a figure is cut at %d x %d:\n%s", width, height, text)
			}
		}
	}
}

func TestModelsWithTheirOwnSlotsAreNamed(t *testing.T) {
	c := fleet.Capacity{Slots: fleet.Sourced[int]{Value: 4, From: fleet.FromConfig}, SlotsPerModel: true, ModelSlots: map[string]int{"chat": 2, "embed": 8}}
	if got := slotsText(&c); !strings.HasPrefix(got, "chat: 2, embed: 4, others: 4") {
		t.Errorf("got %q", got)
	}
}
