package config

import (
	"slices"
	"strings"

	"kvca/internal/document"
)

// anyCase marks an option whose value has only fixed words and numbers.
//
// A value is changed to lower case before anything reads it, so a reload and a comparison of nodes take JSON and json for the
// same. Names of models, backends and files keep their case.
func (o *Option) anyCase() *Option { return o.anyCaseIn(strings.ToLower) }

// anyCaseIn marks an option whose value has names beside its fixed words. lower changes only the words.
func (o *Option) anyCaseIn(lower func(value string) string) *Option {
	o.lowerWords = lower
	return o
}

// withLowerWords returns a copy of the values in which the option's fixed words are in lower case.
func (o *Option) withLowerWords(values []document.Value) []document.Value {
	if o.lowerWords == nil {
		return values
	}
	values = slices.Clone(values)
	for i := range values {
		values[i].Text = o.lowerWords(values[i].Text)
	}
	return values
}

// lowerAfterModel changes the WORD of [MODEL=]WORD.
func lowerAfterModel(value string) string {
	start := strings.LastIndex(value, "=") + 1
	return value[:start] + strings.ToLower(value[start:])
}

// lowerAuto changes the auto of ID=auto, and leaves an endpoint as it is.
func lowerAuto(value string) string {
	if id, endpoint, _ := strings.Cut(value, "="); strings.EqualFold(endpoint, "auto") {
		return id + "=auto"
	}
	return value
}

// lowerAlgorithm changes the ALGORITHM of ID=ALGORITHM/TOKENS[/SEED].
func lowerAlgorithm(value string) string {
	id, rest, _ := strings.Cut(value, "=")
	algorithm, rest, found := strings.Cut(rest, "/")
	if !found {
		return value
	}
	return id + "=" + strings.ToLower(algorithm) + "/" + rest
}
