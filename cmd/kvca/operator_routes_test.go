package main

import (
	"io"
	"net/http"
	"strings"
	"testing"

	"kvca/cmd/kvca/test/simtest"
	"kvca/cmd/kvca/test/simtest/longtest"
)

func TestFlushesAtDifferentNodesEachStartAGenerationOnAll(t *testing.T) {
	longtest.SkipIfShort(t)
	nodes := runCluster(t, 2, nil)
	for i, at := range nodes {
		answer, err := at.Client.Post(at.AdminURL()+"/flush_cache", "", nil)
		if err != nil {
			t.Fatal(err)
		}
		text, err := io.ReadAll(answer.Body)
		answer.Body.Close()
		if err != nil || answer.StatusCode != http.StatusOK {
			t.Fatalf("%s: %s, %v", answer.Status, text, err)
		}
		for _, r := range nodes {
			r.eventually(t, "a new generation", func() bool { return r.backend(t, "sim-1").Generation == uint64(i+1) })
		}
	}
}

func TestProbesNeedNoKey(t *testing.T) {
	keys := simtest.WriteFile(t, "keys.yaml", `tenants: [{name: a, keys: ["sha256:`+strings.Repeat("ab", 32)+`"]}]`)
	r := run(t, map[string][]string{"simulate": {"1"}, "keys-file": {keys}})
	for path, status := range map[string]int{"/health": 200, "/liveness": 200, "/readiness": 200, "/health_generate": 200, "/workers": 403, "/api/ps": 401} {
		answer, err := r.Client.Get(r.ClientURL() + path)
		if err != nil || answer.StatusCode != status {
			t.Fatal(path, answer, err)
		}
		answer.Body.Close()
	}
}
