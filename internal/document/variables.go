package document

import (
	"fmt"
	"regexp"
	"slices"
)

// reference matches the beginning of ${NAME}, and of forms such as ${NAME:-default} and ${env:NAME}.
var reference = regexp.MustCompile(`\$\{([A-Za-z_][A-Za-z0-9_]*)[}:?.-]`)

// maxVariableWarnings bounds the warnings of one value.
const maxVariableWarnings = 20

// VariableWarnings returns a warning for each text within the value that refers to a variable, up to 20. place is the file, flag or
// variable that has the value, and key is the value's own key, if any. A warning quotes only the variable's name, since the rest may
// be secret. Other gateways replace ${NAME} by an environment variable, and KVCA does not.
func (v Value) VariableWarnings(position, key string) []string {
	w := variableSearch{position: position}
	w.visit(v, key)
	return w.warnings
}

// FileVariableWarnings is VariableWarnings for the text of a whole file. It finds nothing in a text that can't be read.
func FileVariableWarnings(path string, text []byte) []string {
	if !reference.Match(text) {
		return nil
	}
	top, _ := Read(text) // the file's own reader reports the faults
	return top.VariableWarnings(path, "")
}

type variableSearch struct {
	position string
	warnings []string
}

func (w *variableSearch) visit(v Value, key string) {
	if v.Kind == Scalar {
		w.check(v.Text, key, v.Line)
	}
	for _, element := range v.List {
		w.visit(element, key)
	}
	for _, f := range v.Fields {
		if w.check(f.Key, key, f.Line) {
			w.visit(f.Value, key)
		} else {
			w.visit(f.Value, f.Key)
		}
	}
}

// check reports whether a text refers to a variable.
func (w *variableSearch) check(text, key string, line int) bool {
	match := reference.FindStringSubmatch(text)
	if match == nil || key == "cache_salt" { // CheckSecret judges a salt
		return false
	}
	at := w.position
	if line > 0 {
		at += fmt.Sprintf(":%d", line)
	}
	if key != "" {
		at += fmt.Sprintf(": %.64s", key)
	}
	warning := fmt.Sprintf("%s: ${%.64s} is taken as written, since KVCA does not expand variables: %s", at, match[1], variableAdvice(line > 0))
	if len(w.warnings) < maxVariableWarnings && !slices.Contains(w.warnings, warning) {
		w.warnings = append(w.warnings, warning)
	}
	return true
}

// variableAdvice says how to pass a value from outside.
func variableAdvice(isInFile bool) string {
	if isInFile {
		return "write the value itself, or generate the file with envsubst"
	}
	return `let the shell expand it, in "double quotes", or write $(NAME) in Kubernetes`
}
