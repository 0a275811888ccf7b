package config

import (
	"log/slog"
	"strings"

	"kvca/internal/document"
	"kvca/internal/filewatch"
)

// warnOfVariables checks the values that are in effect for an option.
func (s *Settings) warnOfVariables(o *Option, given sourceValues) {
	warnings := document.Value{List: given.items}.VariableWarnings(given.position, o.key())
	for _, warning := range warnings {
		if given.line > 0 {
			warning += ", or set " + o.variable()
		}
		s.variableWarnings = append(s.variableWarnings, warning)
		s.warn("%s", warning)
	}
}

// LogVariables logs the warnings about ${NAME} in the settings. It is for a reload, which logs no
// other of the Warnings.
func (s *Settings) LogVariables(log *slog.Logger) {
	for _, warning := range s.variableWarnings {
		log.Warn("configuration refers to a variable", "warning", warning)
	}
}

// checkVariablesInFiles checks the keys file and the lists of backends. A node logs these warnings
// itself when it reads the files.
func (s *Settings) checkVariablesInFiles() {
	paths := []string{s.Access.KeysFile}
	for _, spec := range s.Discover {
		if rest, isFile := strings.CutPrefix(spec, "file:"); isFile {
			path, _, _ := strings.Cut(rest, "?")
			paths = append(paths, path)
		}
	}
	for _, path := range paths {
		// Other checks report the error.
		if text, err := filewatch.ReadSetting(path, maxFileBytes); err == nil {
			s.Warnings = append(s.Warnings, document.FileVariableWarnings(path, text)...)
		}
	}
}
