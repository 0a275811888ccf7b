package trial

import (
	"encoding/json"
	"testing"
	"time"
)

var start = time.Unix(1e9, 0)

func recorderWith(share float64, answers map[string]int) *Recorder {
	r := new(Recorder)
	r.SetShares(map[string]float64{"next": share}, start)
	for name, n := range answers {
		for i := range n {
			a := Answer{Conversation: uint64(i), OutputTokens: 10, Streamed: true, Writing: time.Second, Load: 2}
			r.AddAnswer(Group{"m", name}, &a, start, start)
		}
	}
	return r
}

func decodeReport(t *testing.T, text []byte) (r Report) {
	t.Helper()
	if err := json.Unmarshal(text, &r); err != nil {
		t.Fatal(err)
	}
	return r
}

func TestRecordsIncludeThePeersWithTheSameShares(t *testing.T) {
	r := recorderWith(10, map[string]int{"next": 1})
	var reports []Report
	for share, answers := range map[float64]int{10: 20, 50: 300} {
		text, _ := json.Marshal(recorderWith(share, map[string]int{"next": answers}).Report())
		reports = append(reports, decodeReport(t, text))
	}
	r.SetPeers(reports)
	if f := r.Records()["m"].Sum("next").Figures(); f.Answers != 21 || *f.OutputTokens != 10 || *f.TPOT < 111 || *f.TPOT > 112 {
		t.Errorf("got %+v", f)
	}
}

func TestAbsurdReportOfAPeerLeavesResultsThatCanBeEncoded(t *testing.T) {
	r := recorderWith(10, map[string]int{"": 300, "next": 300})
	r.SetPeers([]Report{decodeReport(t, []byte(`{"shares":{"next":10},"models":{"x":null,"m":{"groups":{"":null,"next":{
		"batches":[{"errors":{"sum":1e308,"count":-1},"length":{"sum":1e308}}],"streamed":[{"count":1e-300,"logs":1e308},{"loads":-5}]}}}}}`))})
	if _, err := json.Marshal(r.Records()["m"].Results([]Side{{"", []string{""}, 90}, {"next", []string{"next"}, 10}})); err != nil {
		t.Error(err)
	}
}

func TestCountsStartAnew(t *testing.T) {
	both, later := map[string][]string{"m": {"", "next"}}, start.Add(time.Second)
	for name, c := range map[string]struct {
		change func(*Recorder)
		want   int64
	}{
		"not without a change": {func(r *Recorder) { r.SetGroups(both) }, 5},
		"with a new share": {func(r *Recorder) {
			r.SetShares(map[string]float64{"next": 20}, later)
			r.AddAnswer(Group{"m", ""}, &Answer{}, start, later)
		}, 0},
		"with other groups": {func(r *Recorder) { r.SetGroups(map[string][]string{"m": {""}}) }, 0},
	} {
		r := recorderWith(10, map[string]int{"": 5})
		r.SetGroups(both)
		c.change(r)
		if got := r.Records()["m"].Sum("").Answers(); got != c.want {
			t.Errorf("%s: %d answers, want %d", name, got, c.want)
		}
	}
}

func TestLoadIsTheMeanDuringTheAnswer(t *testing.T) {
	var r Recorder
	first := r.ReadLoad("a", 0, 1, start)
	r.ReadLoad("a", 1, 2, start.Add(time.Second))
	r.ReadLoad("a", 2, 1, start.Add(3*time.Second))
	end := start.Add(4 * time.Second)
	if d, load := r.ReadLoad("a", 1, 0, end).Since(first); d != 4*time.Second || load != 1.5 {
		t.Errorf("a load of %v for %v, want 1.5 for 4s", load, d)
	}
	if _, load := r.ReadLoad("b", 1, 0, end).Since(first); load != 0 {
		t.Errorf("readings of two backends give the load %v", load)
	}
}

func TestGroupsAreJudgedAgainstTheRestOrTheLargestShare(t *testing.T) {
	record := recorderWith(10, map[string]int{"blue": 900, "next": 100}).Records()["m"]
	for percent, far := range map[float64]bool{1: true, 7: false, 15: false, 40: true} {
		results := record.Results([]Side{{"", []string{""}, 0}, {"blue", []string{"blue"}, 100 - percent}, {"next", []string{"next"}, percent}})
		next := results["next"]
		if next.Against != "blue" || *next.RealPercent != 10 || next.FarFromShare != far || results[""].Comparison != nil || results["blue"].Comparison != nil {
			t.Errorf("at %v %%: %+v", percent, results)
		}
	}
}
