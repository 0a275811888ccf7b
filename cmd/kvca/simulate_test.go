package main

import (
	"bufio"
	"context"
	"encoding/json"
	"fmt"
	"io"
	"os"
	"path/filepath"
	"reflect"
	"strings"
	"testing"
	"time"

	"kvca/bench/sim"
	"kvca/bench/sim/recording"
	"kvca/bench/sim/trace"
	"kvca/cmd/kvca/test/simtest"
	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/proxy/backend"
	"kvca/router/fleet"
)

// fewRequests is a Mooncake trace: two requests with a common prefix, and a third.
const fewRequests = `{"timestamp": 0, "input_length": 1500, "output_length": 5, "hash_ids": [0, 1, 2]}
{"timestamp": 3000, "input_length": 1600, "output_length": 5, "hash_ids": [0, 1, 3, 4]}
{"timestamp": 6000, "input_length": 700, "output_length": 5, "hash_ids": [5, 6]}
`

func TestSimulateIgnoresBackendsThatNeverJoin(t *testing.T) {
	if r := simulateOnce(t, "--workload", "long-sessions", "--limit", "60", "--backends", "1", "--add-backends", "2", "--add-after", "100h"); r.MaxMeanComputed != 1 {
		t.Errorf("max/mean is %v on one backend", r.MaxMeanComputed)
	}
}

func TestAddAfterNeedsAddBackends(t *testing.T) {
	s := simulateSettings{addAfter: time.Second}
	if err := s.check(); err == nil || !strings.Contains(err.Error(), "want --add-backends") {
		t.Errorf("the faults are %v", err)
	}
}

func TestSimulatePrintsOneObjectForEachPolicy(t *testing.T) {
	file := simtest.WriteFile(t, "trace.jsonl", fewRequests)
	out, errs, code := kvca(t, "", "simulate", "--trace", file, "--policy", "cost,two-phase", "--policy", "smg", "--backends", "2", "--json")
	if code != 0 {
		t.Fatalf("code %d, errors %q", code, errs)
	}
	var policies []string
	for lines := bufio.NewScanner(strings.NewReader(out)); lines.Scan(); {
		var object map[string]any
		if err := json.Unmarshal(lines.Bytes(), &object); err != nil {
			t.Fatal(err)
		}
		for _, name := range []string{
			"policy", "nodes", "backends", "seed", "requests", "hit_rate", "follow_up_hit_rate", "ttft_s",
			"load_cov", "max_mean_computed", "peer_bytes_per_s", "degraded", "wall_s",
			"answer_s", "last_token_s", "tpot_s", "requests_per_s",
		} {
			if _, ok := object[name]; !ok {
				t.Errorf("%s is missing in %s", name, lines.Text())
			}
		}
		if object["requests"] != 3.0 || object["backends"] != 2.0 || object["ttft_s"].(map[string]any)["p50"].(float64) <= 0 {
			t.Errorf("%s", lines.Text())
		}
		policies = append(policies, object["policy"].(string))
	}
	if strings.Join(policies, " ") != "cost two-phase smg" {
		t.Errorf("runs of %v", policies)
	}
}

func TestSimulateQueuesAgentsByDefaultUnlessTheirClientsMayTimeOut(t *testing.T) {
	longtest.SkipIfShort(t)
	overload := strings.Fields("--trace ../../bench/sim/trace/testdata/agent_sessions.jsonl.gz --limit 1000 --sessions 10 --max-think 5s --backends 1")
	for flags, wantHeld := range map[string]bool{
		"": true, "--client-timeout 10m": true, "--session-wait 0": false, "--client-timeout 1m": false, "--unnamed-timeout 10m": false,
	} {
		if r := simulateOnce(t, append(overload, strings.Fields(flags)...)...); (r.Held > 0) != wantHeld {
			t.Errorf("with %q, %d turns are held", flags, r.Held)
		}
	}
}

func TestSimulateShowsHowEachKindOfClientHasFared(t *testing.T) {
	args := []string{"simulate", "--trace", simtest.WriteFile(t, "trace.jsonl", fewRequests), "--prefill-speed", "100"}
	out, errs, _ := kvca(t, "", append(args, "--client-timeout", "1s", "--unnamed-timeout", "0,1h")...)
	rows := strings.Join(strings.Fields(out), " ")
	for _, want := range []string{"1 s, named 1 0 10 1 ", "never, unnamed 1 0 0 0 ", "3600 s, unnamed 1 0 0 0 "} {
		if !strings.Contains(rows, want) {
			t.Errorf("the output lacks %q:\n%s%s", want, out, errs)
		}
	}
	if _, errs, code := kvca(t, "", append(args, "--client-timeout", "60")...); code != 1 || !strings.Contains(errs, `--client-timeout: "60": want 1s to`) {
		t.Errorf("code %d, errors %q", code, errs)
	}
}

func TestSimulateShowsATable(t *testing.T) {
	file := simtest.WriteFile(t, "trace.jsonl", fewRequests)
	out, errs, code := kvca(t, "", "simulate", "--trace", file, "--limit", "2")
	if code != 0 || !strings.Contains(out, "2 requests; 1 node, 8 backends of profile 70b, seed 1") || !strings.Contains(out, "POLICY  LAST TOKEN MEAN") || strings.Count(out, "cost") != 2 {
		t.Errorf("code %d, errors %q, output %q", code, errs, out)
	}
}

func TestEveryWorkloadIsGeneratedBySeedAndSpeed(t *testing.T) {
	longtest.SkipIfShort(t)
	for _, name := range workloadNames() {
		slow, fast, other := workloads[name](1, 1), workloads[name](1, 2), workloads[name](2, 1)
		if n := slow.Requests(); n < 500 || float64(fast.Requests()) < 1.5*float64(n) || reflect.DeepEqual(other, slow) {
			t.Errorf("%s: %d requests, twice as fast %d, of another seed %d", name, n, fast.Requests(), other.Requests())
		}
		if _, errs, code := kvca(t, "", "simulate", "--workload", name, "--limit", "60", "--json"); code != 0 {
			t.Errorf("%s: code %d, errors %q", name, code, errs)
		}
	}
}

// simulateOnce runs kvca simulate with one policy and returns its result.
func simulateOnce(t *testing.T, args ...string) (r sim.Result) {
	t.Helper()
	out, errs, code := kvca(t, "", append([]string{"simulate", "--json"}, args...)...)
	if err := json.Unmarshal([]byte(out), &r); err != nil || code != 0 {
		t.Fatalf("code %d, errors %q, output %q", code, errs, out)
	}
	return r
}

func TestSimulateAddsBackendsAtTheirTime(t *testing.T) {
	file := simtest.WriteFile(t, "trace.jsonl", fewRequests)
	run := func(after string) sim.Result {
		return simulateOnce(t, "--trace", file, "--policy", "round-robin", "--backends", "1", "--add-backends", "2", "--add-after", after)
	}
	if early, late := run("0s"), run("1h"); early.Backends != 3 || early.ServedCoV != 0 || late.ServedCoV < 1.4 {
		t.Errorf("added at once: %+v\nadded after the end: %+v", early, late)
	}
}

func TestSimulateUnstreamedHasFirstAndLastTokenTogether(t *testing.T) {
	if r := simulateOnce(t, "--workload", "long-answers", "--limit", "5", "--unstreamed"); r.TTFT != r.LastToken {
		t.Errorf("first token %+v, last %+v", r.TTFT, r.LastToken)
	}
}

func TestSimulateSessionsBoundsConcurrentRollouts(t *testing.T) {
	r := simulateOnce(t, "--workload", "rollouts", "--limit", "16", "--sessions", "1")
	if underWay := r.RequestsPerS * r.AnswerS; underWay < 0.99 || underWay > 1 {
		t.Errorf("%.2f requests under way on average, want 1", underWay)
	}
}

func TestSimulateReportsAllInvalidFlagsTogether(t *testing.T) {
	_, errs, code := kvca(t, "", "simulate", "--workload", "nothing", "--policy", "fastest", "--nodes", "0", "--backends", "0",
		"--profile", "9b", "--speed", "0", "--delay", "-1s", "--sharing", "all", "--sessions", "5", "--limit", "-1", "--max-think", "-1s",
		"--add-backends", "-1", "--add-after", "-1s")
	for _, flag := range []string{"workload", "policy", "nodes", "backends", "profile", "speed", "delay", "sharing", "sessions", "limit", "max-think", "add-backends", "add-after"} {
		if !strings.Contains(errs, "kvca: --"+flag+": ") {
			t.Errorf("nothing about --%s in %q", flag, errs)
		}
	}
	if code != 1 || strings.Count(errs, "want") < 10 {
		t.Errorf("code %d, errors %q", code, errs)
	}
	if _, errs, code = kvca(t, "", "simulate"); code != 1 || !strings.Contains(errs, "--trace") || !strings.Contains(errs, "--workload") {
		t.Errorf("without anything: code %d, errors %q", code, errs)
	}
	if _, errs, code = kvca(t, "", "simulate", "--trace", "/nowhere"); code != 1 || !strings.Contains(errs, "/nowhere") {
		t.Errorf("without the file: code %d, errors %q", code, errs)
	}
}

func TestPlanAndSimulateSayWhatTheyAssume(t *testing.T) {
	file := simtest.WriteFile(t, "azure.csv", "TIMESTAMP,ContextTokens,GeneratedTokens\n2023-11-16 18:15:46.68,374,44\n2023-11-16 18:15:50.99,396,109\n")
	for _, command := range [][]string{{"plan", file}, {"simulate", "--trace", file}} {
		out, errs, code := kvca(t, "", append(command, "--decode-speed", "50", "--cache-tokens", "90000")...)
		for _, words := range []string{"which prompts share a prefix", "the prefill speed is assumed", "50 output tokens/s for a single request (given)", "90000 tokens (given)", "H100"} {
			if code != 0 || !strings.Contains(out+errs, words) {
				t.Errorf("%s does not say %q: code %d\n%s%s", command[0], words, code, out, errs)
			}
		}
	}
}

func TestLongTurnsAreReplayedOnlyIfTheyFitTheCache(t *testing.T) {
	var lines strings.Builder
	for _, tokens := range []int{6400, 192_000, 640_000} {
		fmt.Fprintf(&lines, `{"s":"a","t":0,"in":%d,"out":10,"m":"m","h":[[1,%d]]}`+"\n", tokens, tokens/64)
	}
	file := simtest.WriteFile(t, "agents.jsonl", lines.String())
	if r := simulateOnce(t, "--trace", file, "--cache-tokens", "640266"); r.Requests != 3 || r.Failed != 0 {
		t.Errorf("a cache that holds all turns plays %d, of which %d fail", r.Requests, r.Failed)
	}
	for _, command := range [][]string{{"plan", file, "--backends", "1", "--json"}, {"simulate", "--trace", file, "--json"}} {
		out, errs, _ := kvca(t, "", command...)
		for _, words := range []string{`"requests":2,`, "1 of 3 requests, with 76 % of the prompt tokens, are left out", "--cache-tokens, which must be 640266 or more"} {
			if !strings.Contains(out+errs, words) {
				t.Errorf("%s does not say %q:\n%s%s", command[0], words, out, errs)
			}
		}
	}
}

func TestPlanTakesACPUTier(t *testing.T) {
	file := simtest.WriteFile(t, "trace.jsonl", fewRequests)
	for tier, want := range map[string]string{"1.5": "150000 tokens in host memory", "6190000": "--cpu-tier: 6.19e+06: want 0 to 64, as a multiple", "-1": "want 0 to 64"} {
		if out, errs, _ := kvca(t, "", "plan", file, "--backends", "1", "--cache-tokens", "100000", "--cpu-tier", tier); !strings.Contains(out+errs, want) {
			t.Errorf("--cpu-tier %s does not say %q:\n%s%s", tier, want, out, errs)
		}
	}
}

func TestPlanAndSimulateTakeBatchSpeeds(t *testing.T) {
	file := simtest.WriteFile(t, "trace.jsonl", fewRequests)
	for _, command := range [][]string{{"plan", file, "--backends", "1"}, {"simulate", "--trace", file}} {
		for flags, want := range map[string]string{
			"--decode-speed 100 --batch-speeds 32x2000=30": "30 for each of 32 requests of 2000 tokens (given)",
			"--decode-speed 100 --batch-speeds 16=9ms":     `--batch-speeds: "16=9ms": want`,
			"--batch-speeds 16=60":                         "want --decode-speed too",
		} {
			if out, errs, _ := kvca(t, "", append(command, strings.Fields(flags)...)...); !strings.Contains(out+errs, want) {
				t.Errorf("%s %s does not say %q:\n%s%s", command[0], flags, want, out, errs)
			}
		}
	}
}

func TestPlanAndSimulateReplayTheChosenPeriod(t *testing.T) {
	file := simtest.WriteFile(t, "trace.jsonl", fewRequests)
	if r := simulateOnce(t, "--trace", file, "--from", "1s"); r.Requests != 2 {
		t.Errorf("%d requests from 1s on", r.Requests)
	}
	if out, errs, _ := kvca(t, "", "plan", file, "--backends", "1", "--to", "4s", "--json"); !strings.Contains(out, `"from":"0s","to":"4s","file_requests":3`) {
		t.Errorf("up to 4s:\n%s%s", out, errs)
	}
	if _, errs, code := kvca(t, "", "plan", file, file); code != 1 || !strings.Contains(errs, "join them with cat") {
		t.Errorf("two files: exit code %d, %s", code, errs)
	}
	if _, errs, code := kvca(t, "", "plan", file, "--from", "noon"); code != 1 || !strings.Contains(errs, `--from: "noon": want`) {
		t.Errorf("from noon: code %d, errors %q", code, errs)
	}
}

func TestSimulateWarnsOfAPoorMatchBesideItsFigures(t *testing.T) {
	longtest.SkipIfShort(t)
	var lines strings.Builder
	for i := range 40 { // the engine reports cache hits that no earlier prompt can explain
		fmt.Fprintf(&lines, `{"timestamp":%d,"input_length":1280,"output_length":20,"kvca_version":1,"model":"m","units":[[%d,10]],"cached_length":640,`+
			`"ttft_ms":100,"duration_ms":300,"fleet":{"engines":1,"gpu_tokens":9000}}`+"\n", 60_000*i, 100*i+1)
	}
	args := []string{"simulate", "--trace", simtest.WriteFile(t, "trace.jsonl", lines.String()), "--session-wait", "4m", "--queue-wait", "10m"}
	if out, errs, _ := kvca(t, "", args...); !strings.Contains(out, "cost (poor match)") || !strings.HasSuffix(out, " s (poor match)\n") {
		t.Errorf("%s%s", out, errs)
	}
	if out, errs, _ := kvca(t, "", append(args, "--json")...); !strings.Contains(out, `"match":"poor"`) {
		t.Errorf("%s%s", out, errs)
	}
}

func TestSimulateSaysHowToKeepTheEnginesThatItFitsToALog(t *testing.T) {
	longtest.SkipIfShort(t)
	var lines strings.Builder
	for i := range 60 {
		start, tokens := 1_770_000_000+2.013*float64(i), 1000+100*i
		first := start + float64(tokens)/8000
		fmt.Fprintf(&lines, `{"timestamp":%f,"completion_start_time":%f,"end_time":%f,"prompt":"%d",`+
			`"usage":{"prompt_tokens":%d,"completion_tokens":50,"prompt_tokens_details":{"cached_tokens":0}}}`+"\n", start, first, first+1, i, tokens)
	}
	args := []string{"simulate", "--trace", simtest.WriteFile(t, "log.jsonl", lines.String())}
	_, errs, _ := kvca(t, "", append(args, "--backends", "4")...)
	_, advice, _ := strings.Cut(errs, "to compare fleets of these, add ")
	flags, _, _ := strings.Cut(advice, "\n")
	out, errs, _ := kvca(t, "", append(append(args, "--backends", "2"), strings.Fields(flags)...)...)
	if strings.Count(out, "(given)") != 4 || strings.Contains(errs, "fitted") {
		t.Errorf("with the flags %q:\n%s%s", flags, out, errs)
	}
}

func TestSimulateTakesMaxActive(t *testing.T) {
	firstToken := func(value string) float64 {
		return simulateOnce(t, "--workload", "long-answers", "--limit", "5", "--backends", "1", "--max-active", value).TTFT.Mean
	}
	if one, auto := firstToken("1"), firstToken("auto"); one < 2*auto {
		t.Errorf("the first token takes %.2f s with one slot, and %.2f s with auto", one, auto)
	}
}

func TestSimulateReportsItsCPUOffloading(t *testing.T) {
	out, errs, _ := kvca(t, "", "simulate", "--workload", "long-answers", "--limit", "5", "--cache-tokens", "100000", "--cpu-tier", "2")
	if !strings.Contains(strings.Join(strings.Fields(out), " "), "200000 tokens in host memory") {
		t.Errorf("the backends have no tier:\n%s%s", out, errs)
	}
}

func TestSimulateTakesTheKindOfAttention(t *testing.T) {
	hits := func(more ...string) float64 {
		return simulateOnce(t, append(more, "--workload", "tenants", "--limit", "200", "--backends", "1", "--cache-tokens", "60000")...).HitRate
	}
	full := hits()
	for _, kind := range []string{"linear", "window"} {
		if hybrid, withTier := hits("--attention", kind), hits("--attention", kind, "--cpu-tier", "8"); hybrid >= full || withTier <= hybrid {
			t.Errorf("%s: a hit rate of %.3f, and %.3f with a tier; full attention has %.3f", kind, hybrid, withTier, full)
		}
	}
}

func TestFlagOverridesTheAttentionOfAProfileOrARecording(t *testing.T) {
	const line = `{"timestamp":0,"input_length":600,"output_length":200,"kvca_version":1,"request":1,"model":"m","units":[[1,6]],"duration_ms":500,` +
		`"fleet":{"engines":2,"policy":"cost","gpu_tokens":50000,"attention":"linear","block_tokens":784,"pool_tokens":235200,"checkpoint_tokens":2352}}`
	path := filepath.Join(t.TempDir(), "traffic.jsonl")
	if err := os.WriteFile(path, []byte(line+"\n"), 0o600); err != nil {
		t.Fatal(err)
	}
	for command, want := range map[string]string{
		"simulate --trace FILE":                                         "backend: linear attention (reported) in blocks of 784 tokens",
		"simulate --trace FILE --attention window":                      "backend: sliding windows (given)",
		"simulate --trace FILE --slots 2":                               "backend: 10000 prompt tokens/s",
		"simulate --trace FILE --profile 8b":                            "backend: 40000 prompt tokens/s",
		"simulate --trace FILE --profile qwen3.5-397b":                  "backend: linear attention (assumed) in blocks of 512 tokens",
		"simulate --trace FILE --profile qwen3.5-397b --attention full": "backend: 39920 prompt tokens/s",
		"plan FILE":                    "engine: linear attention (reported) in blocks of 784 tokens",
		"plan FILE --attention window": "engine: sliding windows (given)",
	} {
		out, errs, _ := kvca(t, "", strings.Fields(strings.Replace(command, "FILE", path, 1))...)
		if !strings.Contains(out, want) {
			t.Errorf("%s: want %q in\n%s%s", command, want, out, errs)
		}
	}
}

func TestWrongAttentionOrTierIsRefused(t *testing.T) {
	for line, want := range map[string]string{
		"simulate --workload tenants --attention mamba":            `unknown "mamba": want full, linear or window`,
		"simulate --workload tenants --attention linear --slots 4": "want it without --slots",
		"simulate-engine --listen 127.0.0.1:0 --attention mamba":   `--attention: unknown "mamba": want full, linear or window`,
		"plan traffic.jsonl --attention mamba":                     `unknown "mamba": want full, linear or window`,
		"simulate-engine --listen 127.0.0.1:0 --cpu-tier -1":       "--cpu-tier: -1 is out of range",
	} {
		if _, errs, code := kvca(t, "", strings.Fields(line)...); code == 0 || !strings.Contains(errs, want) {
			t.Errorf("%s: exit code %d and %q, want %q", line, code, errs, want)
		}
	}
}

func TestStudySimulatedQueueTakesNodesAndNewBackends(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	for _, limit := range []string{"auto", "8"} {
		firstToken := func(more ...string) float64 {
			return simulateOnce(t, append(more, "--workload", "long-answers", "--limit", "200", "--speed", "8", "--backends", "1", "--max-active", limit)...).TTFT.Mean
		}
		one, three, grown := firstToken(), firstToken("--nodes", "3"), firstToken("--nodes", "3", "--add-backends", "3", "--add-after", "5s")
		if three < 0.9*one || three > 1.1*one || grown > 0.6*one {
			t.Errorf("%s: the first token takes %.2f s on one node, %.2f s on three, and %.2f s with new backends", limit, one, three, grown)
		}
	}
}

func TestSimulatedEngineServesAGatewayAtTheAddressThatItPrints(t *testing.T) {
	ctx, stop := context.WithCancel(t.Context())
	defer stop()
	printed, out := io.Pipe()
	ended := make(chan error, 1)
	go func() {
		defer out.Close()
		ended <- newApp(nil, out, io.Discard).RunContext(ctx, strings.Fields("kvca simulate-engine --listen 127.0.0.1:0 --model tiny --attention linear --cpu-tier 2"))
	}()
	var url string
	if _, err := fmt.Fscanf(printed, "serving tiny at %s\n", &url); err != nil {
		t.Fatal(err)
	}
	r := run(t, map[string][]string{"backend": {"e=" + url}})
	if models := r.Pool().Models(); fmt.Sprint(models) != "[tiny]" {
		t.Errorf("the gateway has the models %v", models)
	}
	r.eventually(t, "reading linear attention and a tier", func() bool {
		c := r.Pool().Get("e").Status().Capacity
		return c.Layout.CheckpointTokens > 0 && c.Kind.Value == fleet.CacheTiers
	})
	recorder := &recorder{backends: []backend.Status{r.Pool().Get("e").Status()}, listed: time.Now()}
	if got, want := recorder.fleetOf("tiny").Layout, (recording.Layout{Attention: "linear", BlockTokens: 512, PoolTokens: 414_208, CheckpointTokens: 1536}); got != want {
		t.Errorf("a recording has the layout %+v, want %+v", got, want)
	}
	stop()
	if err := <-ended; err != nil {
		t.Error(err)
	}
}

func TestSimulatedResultsFit120Columns(t *testing.T) {
	var results []*sim.Result
	for _, policy := range sim.Policies() {
		r := &sim.Result{Policy: policy, TPOTS: 0.25, RequestsPerS: 250, Kept: 1, WallS: 100}
		r.TTFT.P50, r.TTFT.P90, r.TTFT.P99 = 100, 200, 300
		r.LastToken.P90 = 400
		results = append(results, r)
	}
	s := &simulateSettings{match: "poor", engine: strings.Repeat("a long description of the engine, ", 10)}
	var out strings.Builder
	if err := writeResults(&out, s, new(trace.Trace), results); err != nil {
		t.Fatal(err)
	}
	for line := range strings.SplitSeq(out.String(), "\n") {
		if len(line) > 120 {
			t.Errorf("%d columns: %s", len(line), line)
		}
	}
}
