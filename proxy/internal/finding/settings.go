package finding

import (
	"fmt"
	"maps"
	"regexp"
	"slices"

	stats "kvca/proxy/internal/backendstats"
)

// SettingsReport is what a node tells the findings about its settings.
type SettingsReport struct {
	// Refusals are the files with changes that are not in force, by their flags.
	Refusals map[string]stats.FileRefusal
	// UnknownModels are the models that settings name and no backend serves, each with its setting: "smoll" in --fallback.
	UnknownModels []string
	// NeedsRestart reports whether a flag, named without dashes, is the node's and can't be changed while it runs. It may be nil.
	NeedsRestart func(flag string) bool
}

var flagPattern = regexp.MustCompile(`--[a-z][a-z-]*`)

// restartNote returns a sentence to follow advice that a reload can't put in force, or "".
func (s *SettingsReport) restartNote(advice string) string {
	var flags []string
	for _, flag := range flagPattern.FindAllString(advice, -1) {
		if s.NeedsRestart != nil && s.NeedsRestart(flag[len("--"):]) && !slices.Contains(flags, flag) {
			flags = append(flags, flag)
		}
	}
	if len(flags) == 0 {
		return ""
	}
	return fmt.Sprintf(" This node needs a restart for a change of %s.", listSome(flags))
}

func unknownModels(f *Fleet) []Finding {
	if len(f.Settings.UnknownModels) == 0 {
		return nil
	}
	return []Finding{{
		Kind:    UnknownModel,
		Problem: fmt.Sprintf("Settings name models that no backend serves: %s.", listSome(f.Settings.UnknownModels)),
		Cost:    "Such an alias gets 404, such a fallback is missing in an outage, and such a limit or rule has no effect.",
		Advice:  "Correct each name to one that kvca backend list shows, remove it, or add an engine for that model.",
	}}
}

// refusedFiles has one finding for all nodes that have refused the same file for the same reason.
func refusedFiles(f *Fleet) (found []Finding) {
	nodes := make(map[Finding][]string)
	add := func(node string, files stats.RefusedFiles) {
		for _, flag := range slices.Sorted(maps.Keys(files)) {
			refusal := describeRefusal(flag, files[flag])
			if nodes[refusal] == nil {
				found = append(found, refusal)
			}
			nodes[refusal] = append(nodes[refusal], node)
		}
	}
	add(f.Node+" (this node)", f.Settings.Refusals)
	for _, peer := range slices.Sorted(maps.Keys(f.RefusedByPeers)) {
		add(peer, f.RefusedByPeers[peer])
	}
	for i, refusal := range found {
		verb := "has"
		if len(nodes[refusal]) > 1 {
			verb = "have"
		}
		found[i].Problem = fmt.Sprint(listSome(nodes[refusal]), " ", verb, " ", refusal.Problem)
	}
	return found
}

// describeRefusal returns a finding whose Problem is to follow "NODE has".
func describeRefusal(flag string, r stats.FileRefusal) Finding {
	f := Finding{Kind: RefusedFile}
	switch {
	case r.DropsKeys:
		f.Problem = fmt.Sprintf("refused the latest changes from %s, which remove keys_file.", flag)
		f.Cost = "Keys are still checked, but after a restart every client would be served without one."
		f.Advice = "Restore keys_file. Restart only if you mean to switch API keys off."
	case len(r.NeedRestart) > 0:
		f.Problem = fmt.Sprintf("valid changes from %s, which need a restart: %s.", flag, listSome(r.NeedRestart))
		f.Cost = "No change of that file takes effect until then."
		f.Advice = "Run kvca config check on the file and restart one node at a time, or take those changes back."
	default:
		f.Problem = fmt.Sprintf("refused the latest changes from %s, wholly or in part.", flag)
		f.Cost = "What a node has refused is not in force, and a restart may fail."
		f.Advice = "Correct the file. The node's log explains each fault."
	}
	if len(r.Faults) > 0 {
		f.Problem += fmt.Sprintf(" See %s.", listSome(r.Faults))
	}
	if len(r.HeldBack) > 0 {
		f.Cost += fmt.Sprintf(" These changes wait too: %s.", listSome(r.HeldBack))
	}
	return f
}
