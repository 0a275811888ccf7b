package proxy

import (
	"net/http"
	"testing"
	"time"
)

// A proxy before a hung engine may give up on the test request before the gateway does.
func TestOnlyARefusedTestRequestHidesAHungScheduler(t *testing.T) {
	for name, c := range map[string]struct {
		end        http.HandlerFunc
		wantReason string
	}{
		"the proxy answers 504":         {answers(504, "text/html", "timeout"), "stalled"},
		"the proxy cuts the connection": {func(http.ResponseWriter, *http.Request) { panic(http.ErrAbortHandler) }, "stalled"},
		"the path is forbidden":         {answers(403, "text/html", "forbidden"), ""},
	} {
		inVirtualFleet(t, name, func(f *virtualFleet) {
			s := f.addScheduler((*scheduler).asVLLM)
			s.route("/v1/completions", delayed(10*time.Second, c.end))
			s.stopped.Store(true)
			done := f.begin(chatPath, chat("hi"))
			time.Sleep(time.Minute)
			f.wantReason(c.wantReason)
			s.stopped.Store(false)
			<-done
		})
	}
}
