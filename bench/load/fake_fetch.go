package load

import (
	"context"
	"encoding/json"
	"fmt"
	"net/http"
	"time"
)

// FetchFakeStats asks any backend of a fleet in another process for the fleet's Stats.
func FetchFakeStats(ctx context.Context, baseURL string) (FakeStats, error) {
	var s FakeStats
	err := callFake(ctx, http.MethodGet, baseURL+"/fake/stats", &s)
	return s, err
}

// SetGarbage tells the backend at baseURL what to answer from now on.
func SetGarbage(ctx context.Context, baseURL string, g Garbage) error {
	return callFake(ctx, http.MethodPost, baseURL+"/fake/garbage?kind="+g.String(), nil)
}

// SetScheduler tells the backend at baseURL whether to compute from now on.
func SetScheduler(ctx context.Context, baseURL string, s SchedulerState) error {
	return callFake(ctx, http.MethodPost, baseURL+"/fake/scheduler?state="+string(s), nil)
}

// callFake calls a fake backend's control route, and decodes the JSON answer unless into is nil.
func callFake(ctx context.Context, method, url string, into any) error {
	ctx, cancel := context.WithTimeout(ctx, 10*time.Second)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, method, url, nil)
	if err != nil {
		return err
	}
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return err
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return fmt.Errorf("%s %s: status %d", method, url, resp.StatusCode)
	}
	if into == nil {
		return nil
	}
	return json.NewDecoder(resp.Body).Decode(into)
}
