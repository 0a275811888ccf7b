package backend

import (
	"encoding/json"
	"fmt"
)

// loadsPath is where SGLang reports its load, also when it runs without --enable-metrics.
const loadsPath = "/v1/loads"

// parseLoads reads the answer of loadsPath.
func parseLoads(body []byte) (engineLoad, error) {
	var page struct {
		Start float64 `json:"process_start_time"`
		Loads []struct {
			Rank    uint16  `json:"dp_rank"`
			Running uint32  `json:"num_running_reqs"`
			Waiting uint32  `json:"num_waiting_reqs"`
			Tokens  uint32  `json:"max_total_num_tokens"`
			Usage   float64 `json:"token_usage"`
		}
	}
	if err := json.Unmarshal(body, &page); err != nil {
		return engineLoad{}, fmt.Errorf("read %s: %w", loadsPath, err)
	}
	s := scraper{load: engineLoad{Start: page.Start}}
	for _, l := range page.Loads {
		s.running.set(int(l.Rank), float64(l.Running))
		s.waiting.set(int(l.Rank), float64(l.Waiting))
		s.tokens.set(int(l.Rank), float64(l.Tokens))
		s.usage.add(l.Usage)
	}
	return s.finish(), nil
}
