package control

import (
	"strings"

	"kvca/proxy/backend"
)

// effects has the commands that stop an engine's scheduler, or may keep it from its requests for long.
// Quick ones are left out: they hang with a scheduler that hangs, and would excuse it.
var effects = map[string]backend.Effect{
	"/pause":               backend.Pauses,
	"/pause_generation":    backend.Pauses,
	"/resume":              backend.Resumes,
	"/continue_generation": backend.Resumes,

	"/update_weights_from_disk":        backend.Occupies,
	"/update_weights_from_tensor":      backend.Occupies,
	"/update_weights_from_distributed": backend.Occupies,
	"/update_weights_from_ipc":         backend.Occupies,
	"/update_weights":                  backend.Occupies,
	"/begin_weight_update":             backend.Occupies,
	"/end_weight_update":               backend.Occupies,
	"/start_weight_update":             backend.Occupies,
	"/finish_weight_update":            backend.Occupies,

	"/release_memory_occupation": backend.Occupies,
	"/resume_memory_occupation":  backend.Occupies,
	"/sleep":                     backend.Occupies,
	"/wake_up":                   backend.Occupies,
	"/stop_profile":              backend.Occupies,
}

// effect is what the request does to an engine's scheduler.
func (r *Request) effect() backend.Effect {
	path, _, _ := strings.Cut(r.Target, "?")
	return effects[path]
}
