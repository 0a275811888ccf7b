package waiting

import (
	"net/http"
	"testing"
	"time"

	"kvca/proxy/status/observe"
)

func TestTimeoutIsReadFromTheSDKsHeaders(t *testing.T) {
	for text, want := range map[string]time.Duration{
		"600": 10 * time.Minute, "2.5": 2500 * time.Millisecond, "1e99": maxTimeout, "": 0, "None": 0, "NaN": 0, "-1": 0, "5s": 0,
	} {
		for _, name := range timeoutHeaders {
			if got := NamedTimeout(http.Header{name: {text}}); got != want {
				t.Errorf("%s: %s gives %v, want %v", name, text, got, want)
			}
		}
	}
}

func TestTimeoutIsLearnedFromClientsThatLeaveAfterTheSameTime(t *testing.T) {
	for name, c := range map[string]struct {
		ages               []time.Duration // all times are in seconds
		named, later, want time.Duration
	}{
		"three alike":         {ages: []time.Duration{30, 7, 31, 30}, want: 30},
		"two alike":           {ages: []time.Duration{30, 30}},
		"people who cancel":   {ages: []time.Duration{3, 20, 9, 14, 5, 40}},
		"the longer of two":   {ages: []time.Duration{5, 5, 5, 30, 30, 30, 5, 5, 5}, want: 30},
		"long ago":            {ages: []time.Duration{30, 30, 30}, later: 301},
		"named":               {named: 600, want: 600},
		"a proxy ends sooner": {ages: []time.Duration{30, 30, 30}, named: 600, want: 30},
	} {
		table, now := newTimeoutTable(), time.Now()
		for _, age := range c.ages {
			table.add(&observe.Record{Tenant: "app", Status: observe.StatusClientGone, Duration: age * time.Second, Queued: age * time.Second}, c.named*time.Second, now)
		}
		got, _ := table.lookup("app", c.named*time.Second, now.Add(c.later*time.Second))
		if patient, _ := table.lookup("app", time.Hour, now); patient != time.Hour {
			t.Errorf("%s: a client that names an hour has the timeout %v", name, patient)
		}
		ofOther, _ := table.lookup("batch", 0, now)
		if got != c.want*time.Second || ofOther != 0 {
			t.Errorf("%s: the timeout is %v, and another tenant's %v; want %d s and none", name, got, ofOther, c.want)
		}
	}
}

func TestWaiterIsOverdueOnlyNearItsTimeout(t *testing.T) {
	for _, c := range []struct {
		age, timeout, answer time.Duration // in seconds
		want                 bool
	}{
		{500, 0, 5, false},
		{500, 600, 20, false},
		{22, 30, 5, false},
		{23, 30, 5, true},
		{28, 30, 0, true},
		{7, 30, 60, false},
		{8, 30, 60, true},
		{38, 30, 5, false},
	} {
		if got, _ := overdueAt(c.age*time.Second, c.timeout*time.Second, c.answer*time.Second); got != c.want {
			t.Errorf("after %d of %d s, with answers of %d s: overdue is %t", c.age, c.timeout, c.answer, got)
		}
	}
}

func TestDefaultQueueLeavesTheEngineTimeForTheResponse(t *testing.T) {
	const s = time.Second
	for _, c := range []struct{ timeout, answer, want time.Duration }{
		{60 * s, 0, 20 * s},
		{60 * s, 10 * s, 20 * s},
		{60 * s, 30 * s, 15 * s},
		{60 * s, 50 * s, 0},
	} {
		age := time.Duration(0)
		for isDue, next := dueToStartAt(age, c.timeout, c.answer); !isDue; isDue, next = dueToStartAt(age, c.timeout, c.answer) {
			age = next
		}
		if age != c.want {
			t.Errorf("with a timeout of %v and responses of %v, a request starts after %v, want %v", c.timeout, c.answer, age, c.want)
		}
	}
	if isDue, next := dueToStartAt(time.Hour, 0, s); isDue || next != 0 {
		t.Errorf("without a timeout: due %t, next check at %v", isDue, next)
	}
}
