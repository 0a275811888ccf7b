package proxy

import (
	"context"
	"strings"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest/longtest"
	"kvca/proxy/backend"
	"kvca/proxy/backend/bodyfilter"
)

func TestEveryCopyOfABodyNeedsRoomInTheBudget(t *testing.T) {
	longtest.SkipIfShort(t)
	const size = 3 << 20
	padding := strings.Repeat("x", size)
	form := "--b\r\nContent-Disposition: form-data; name=\"model\"\r\n\r\nalias\r\n--b\r\nContent-Disposition: form-data; name=\"file\"\r\n\r\n" + padding + "\r\n--b--\r\n"
	for name, c := range map[string]struct{ path, kind, body string }{
		"parsed":            {chatPath, "application/json", chat(padding)},
		"by an alias":       {"/v1/embeddings", "application/json", `{"model":"alias","input":"` + padding + `"}`},
		"a form's alias":    {"/v1/audio/transcriptions", "multipart/form-data; boundary=b", form},
		"filtered, no JSON": {"/run", "text/plain", padding},
	} {
		inBothDoors(t, name, func(f *virtualFleet) {
			f.add("a", delayed(time.Minute, chatAnswer))
			held := f.begin(c.path, c.body, "Content-Type", c.kind)
			time.Sleep(time.Second)
			if used := f.proxy.intake.BodyBytes(); used > size+1024 {
				f.Errorf("a request that waits for its engine holds %d bytes, want at most its body's", used)
			}
			f.want(<-held, 200)
			f.atRest()
			other := f.open("GET /", "", "")
			defer other.close()
			f.must(other.call.Body.BookCopies(int(f.proxy.config().BodyBudget) - size - 1024)) // the body fits beside them, and no copy of it
			if got := f.ask(c.path, c.body, "Content-Type", c.kind); c.body == form {          // it is not parsed, and is edited in its own buffer
				f.want(got, 200)
			} else {
				f.want(got, 503, "gateway_busy")
			}
		}, with(func(r *rigConfig) {
			r.Aliases, r.Paths = map[string]string{"alias": "m"}, []string{"/run"}
			if c.path == "/run" {
				r.Steering = bodyfilter.Steering{Mode: bodyfilter.SteeringStrip, Fields: []string{"stripped"}}
			}
		}))
	}
}

func TestBodyWithoutTransferFieldsCountsBesideTheClients(t *testing.T) {
	const size = 3 << 20
	inVirtualFleet(t, "guarded", func(f *virtualFleet) {
		f.start("a", delayed(time.Minute, chatAnswer)).route("/version", answersJSON(`{"version":"0.32.0"}`))
		f.register(backend.Config{ID: "a", Role: "decode", KVTransfer: "nixl"})
		f.must(f.pool.WaitReady(context.Background()))
		held := f.begin(chatPath, `{"kv_transfer_params":{},`+chat(strings.Repeat("x", size))[1:])
		time.Sleep(time.Second)
		if used := f.proxy.intake.BodyBytes(); used < 2*size {
			f.Errorf("%d bytes are booked for two bodies of %d", used, size)
		}
		f.want(<-held, 200)
	})
}
