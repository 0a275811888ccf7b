package backendstats

// RefusedFiles are the files of one node whose changes are not in force, by their flags, such as --config.
type RefusedFiles map[string]FileRefusal

// FileRefusal says why a file's changes are not in force. It has names and lines, but no values, which may be secrets. The
// zero value leaves the reason to the node's log. Its JSON form is part of the peer protocol.
type FileRefusal struct {
	// Faults are the places that are wrong, such as "line 7 (policy)".
	Faults []string `json:"faults,omitempty"`
	// NeedRestart are the settings of a valid file that only a restart changes. HeldBack are its other changed settings.
	NeedRestart []string `json:"need_restart,omitempty"`
	HeldBack    []string `json:"held_back,omitempty"`
	// DropsKeys says that the file has lost its keys_file.
	DropsKeys bool `json:"drops_keys,omitempty"`
}

// ExplainRefusals returns the files of these flags, each with its reason if there is one.
func ExplainRefusals(flags []string, reasons map[string]FileRefusal) RefusedFiles {
	files := make(RefusedFiles, len(flags))
	for _, flag := range flags {
		files[flag] = reasons[flag]
	}
	return files
}
