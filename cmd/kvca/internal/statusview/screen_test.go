package statusview

import (
	"errors"
	"fmt"
	"slices"
	"strings"
	"testing"
	"time"
	"unicode/utf8"

	"kvca/proxy"
	"kvca/proxy/backend"
	"kvca/state"
)

// busy is the status of a cluster with so many tenants and backends.
func busy(tenants, backends int) *proxy.Status {
	s := &proxy.Status{Node: "gw-1", Cluster: "kvca", Version: "1.2.3", Ready: true, Members: []state.Member{{Name: "gw-1", State: "alive", Link: "self"}}}
	row := proxy.UsageRow{Requests: 2670, Refused: 123_456, PromptTokens: 987_654_321, CachedShare: new(.794), FirstTokenP90: new(22020.), Waiting: 52, Share: new(1.)}
	s.Usage = &proxy.UsageOverview{Total: row}
	for i := range tenants {
		row.Name = fmt.Sprint("team-", i)
		s.Usage.Tenants = append(s.Usage.Tenants, row)
	}
	row.Name = "meta-llama/Llama-3.1-8B-Instruct"
	s.Usage.Models = []proxy.UsageRow{row}
	for i := range backends {
		s.Backends = append(s.Backends, proxy.BackendStatus{Status: backend.Status{ID: fmt.Sprint("gpu-", i+1), Health: "healthy", Active: int64(i), Models: []string{"m"}}})
	}
	if backends > 0 {
		s.Backends[0].Health = "unhealthy"
		s.Backends[0].LastError = "health check answered 404"
	}
	return s
}

func TestScreenShortensAllTablesAndShowsFirstWhatIsWrong(t *testing.T) {
	screen := Screen{Status: busy(30, 40), At: time.Date(2026, 1, 2, 3, 4, 5, 0, time.UTC), Options: Options{Width: 80}, Height: 24}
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
	s := busy(30, 100)
	s.Members[0].Differs = strings.Repeat("ä", 300)
	for width := 2; width < 130; width++ {
		for _, height := range []int{0, 3, 24} {
			lines := (&Screen{Status: s, Options: Options{Width: width, Details: width%2 == 0}, Height: height}).Lines()
			if len(lines) > height || slices.ContainsFunc(lines, func(line string) bool { return utf8.RuneCountInString(line) >= width }) {
				t.Fatalf("this does not fit %d x %d:\n%s", width, height, strings.Join(lines, "\n"))
			}
			if text := strings.Join(lines, "\n"); strings.Count(text, " 22") != strings.Count(text, " 22.0 s") {
				t.Fatalf("a figure is cut at %d x %d:\n%s", width, height, text)
			}
		}
	}
}
