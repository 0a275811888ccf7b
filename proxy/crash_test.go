package proxy

import (
	"net/http"
	"strconv"
	"strings"
	"sync/atomic"
	"testing"
	"time"

	"kvca/proxy/internal/finding"
)

// addFragile adds six engines that fail each request and then exit. It returns how many have exited.
func (f *virtualFleet) addFragile(failure http.HandlerFunc) *atomic.Int64 {
	exited := new(atomic.Int64)
	for i := range 6 {
		e := f.add("e"+strconv.Itoa(i), chatAnswer)
		e.answer(delayed(time.Second, func(w http.ResponseWriter, r *http.Request) {
			exited.Add(1)
			e.listener.Close()
			e.route("/health", aborts)
			failure(w, r)
		}))
	}
	return exited
}

// callAsSDK tries three times, unless an answer forbids that.
func (f *virtualFleet) callAsSDK(body string) (r reply) {
	for try := range 3 {
		r = f.ask(chatPath, body, "X-Stainless-Retry-Count", strconv.Itoa(try), "Authorization", "lab")
		if r.status < 500 || r.header.Get("X-Should-Retry") == "false" {
			break
		}
		time.Sleep(10 * time.Second)
	}
	return r
}

func TestOneSDKCallCrashesTwoEnginesAtMost(t *testing.T) {
	for name, failure := range map[string]http.HandlerFunc{"500": status(500), "broken connection": aborts} {
		for _, attempts := range []int{1, 3} {
			atBothDoors(t, name+", attempts "+strconv.Itoa(attempts), func(f *virtualFleet) {
				exited := f.addFragile(failure)
				if r := f.callAsSDK(chat("fatal")); exited.Load() != 2 || r.status < 500 || strings.Contains(r.text, "Try again") {
					f.Errorf("%d engines exited, want 2; the client got %v", exited.Load(), r)
				}
			}, with(func(c *rigConfig) { c.Attempts = attempts }))
		}
	}
}

func TestSDKMayRetryAfterFailuresOfOneEngine(t *testing.T) {
	atBothDoors(t, "500", func(f *virtualFleet) {
		e := f.add("a", status(500))
		if r := f.callAsSDK(chat("hi")); e.served.Load() != 3 || r.header.Get("X-Should-Retry") != "" {
			f.Errorf("%d tries, want 3; the last had the header %v", e.served.Load(), r.header)
		}
	})
}

func TestCrashingRequestIsNamedWithItsTenant(t *testing.T) {
	inDiagnosedFleet(t, "the engines exit", func(d *diagnosed) {
		d.addFragile(status(500))
		id := d.callAsSDK(chat("fatal")).header.Get("X-Request-Id")
		d.wantOnly(finding.CrashingRequest, "m", id+" of the tenant lab")
		if !strings.Contains(d.log.String(), "request_id="+id+" tenant=lab") {
			d.Errorf("the log lacks the request:\n%s", d.log)
		}
		time.Sleep(10 * time.Minute)
		if found := d.status().Findings; len(found) > 0 {
			d.Errorf("ten minutes later: %v", found)
		}
	}, with(func(c *rigConfig) { c.Tenants = people{"lab": {Name: "lab"}} }))
	inDiagnosedFleet(t, "the engines serve on", func(d *diagnosed) {
		d.add("a", status(500))
		d.add("b", status(500))
		d.callAsSDK(chat("odd"))
		d.wantNone(time.Minute)
	})
}
