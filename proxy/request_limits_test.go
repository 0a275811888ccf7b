package proxy

import (
	"errors"
	"io"
	"log/slog"
	"net/http"
	"net/http/httptest"
	"strings"
	"testing"

	"github.com/prometheus/client_golang/prometheus"
	dto "github.com/prometheus/client_model/go"

	"kvca/proxy/admin"
)

func TestLongHeadersAreRefusedByTheirLimit(t *testing.T) {
	s := httptest.NewUnstartedServer(nil)
	s.Config = NewHTTPServer(status(200), slog.New(slog.DiscardHandler))
	s.Start()
	defer s.Close()
	for size, want := range map[int]int{60 << 10: 200, 100 << 10: 431} {
		request, _ := http.NewRequest(http.MethodGet, s.URL, nil)
		request.Header.Set("Cookie", strings.Repeat("x", size))
		resp, err := s.Client().Do(request)
		if err != nil {
			t.Fatal(err)
		}
		text, _ := io.ReadAll(resp.Body)
		resp.Body.Close()
		if resp.StatusCode != want || want == 431 && !strings.Contains(string(text), "65536 bytes") {
			t.Errorf("%d bytes: %d %s", size, resp.StatusCode, text)
		}
	}
}

func TestLargeAdminBodyIsRefusedByItsLimit(t *testing.T) {
	g := newRig(t, 0)
	for _, path := range []string{"/workers", "/backends"} {
		status, text := g.adminDo(http.MethodPost, path, `{"url":"`+strings.Repeat("x", 1<<20)+`"}`)
		if status != 413 || !strings.Contains(text, "body_too_large") || !strings.Contains(text, "1048576 bytes") {
			t.Errorf("%s: %d %.200s", path, status, text)
		}
	}
}

func TestBodyThatSGLangWouldUnpackIsRefusedAsCompressed(t *testing.T) {
	inVirtualFleet(t, "", func(f *virtualFleet) {
		f.add("a", chatAnswer)
		f.want(f.ask(chatPath, "\x28\xb5\x2f\xfd", "X-Body-Compressed", "zstd"), 415, "zstd")
	})
}

func TestSwitchedOffTokenAPIIsAMissingPathAndNoWrongKey(t *testing.T) {
	inVirtualFleet(t, "", func(f *virtualFleet) {
		const path = "/inference/v1/generate"
		f.add("a", chatAnswer).route(path, answers(403, "application/json",
			`{"error":{"message":"Scale-out endpoints are disabled. Restart vllm serve with --enable-scale-out to enable them.","code":403}}`))
		got := f.ask(path, `{"model":"m","token_ids":[1,2],"sampling_params":{}}`)
		if !strings.Contains(got.String(), "--enable-scale-out") || strings.Contains(f.log.String(), "key") {
			f.Errorf("%v, with the log:\n%s", got, f.log)
		}
	})
}

func TestFailedScrapeOfTheNodeIsReadable(t *testing.T) {
	failing := prometheus.GathererFunc(func() ([]*dto.MetricFamily, error) { return nil, errors.New("no metrics") })
	w, r := httptest.NewRecorder(), httptest.NewRequest(http.MethodGet, "/metrics", nil)
	r.Header.Set("Accept-Encoding", "gzip")
	admin.MetricsHandler(failing).ServeHTTP(w, r)
	if w.Code != 500 || w.Header().Get("Content-Encoding") != "" || !strings.HasSuffix(w.Body.String(), "no metrics\n") {
		t.Errorf("%d %v %q", w.Code, w.Header(), w.Body)
	}
}
