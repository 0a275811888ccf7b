package control

import (
	"encoding/json"
	"fmt"
	"net/http"
	"slices"
)

// Report returns the status and the JSON members of the answer to a command with at least one result.
// The status is 200 if all engines succeeded, theirs if all gave the same 4xx, and else 502. After a
// success the own members of the first engine that ran it stay, so a script for one engine can read the answer.
func Report(results []Result) (status int, members map[string]any) {
	failed := slices.DeleteFunc(slices.Clone(results), func(r Result) bool { return r.Success })
	succeeded := len(results) - len(failed)
	engines := count(results, func(r Result) bool { return !r.OfNode })
	message := fmt.Sprintf("The command succeeded at %d of %d engines.", succeeded, engines)
	if n := count(results, func(r Result) bool { return r.Unchanged }); n > 0 {
		message += fmt.Sprintf(" It changed nothing at %d of them.", n)
	}
	members = map[string]any{"success": len(failed) == 0, "status": "success", "message": message}
	if first := slices.IndexFunc(results, func(r Result) bool { return !r.Unchanged }); len(failed) == 0 && first >= 0 {
		var own map[string]json.RawMessage
		_ = json.Unmarshal(results[first].Response, &own) // a text has no members
		for name, value := range own {
			members[name] = value
		}
	}
	members["results"] = results
	members["total_workers"] = engines
	// These two are sglang-router's names.
	members["workers_flushed"] = count(results, func(r Result) bool { return r.flushed })
	members["total_http_workers"] = engines
	if len(failed) == 0 {
		return http.StatusOK, members
	}
	members["error"] = message + " First failure: " + failed[0].Error + "."
	members["failed"] = failed
	members["status"] = "partial_success"
	if succeeded == 0 {
		members["status"] = "failure"
	}
	status = failed[0].Status
	if status/100 != 4 || slices.ContainsFunc(results, func(r Result) bool { return r.Success || r.Status != status }) {
		status = http.StatusBadGateway
	}
	return status, members
}

func count(results []Result, matches func(Result) bool) (n int) {
	for _, r := range results {
		if matches(r) {
			n++
		}
	}
	return n
}

// Anonymize removes the engines' URLs and IDs, which are addresses by default, and the nodes' names.
func Anonymize(results []Result) {
	for i := range results {
		results[i].Backend = ""
		results[i].Worker = ""
		results[i].Node = ""
	}
}
