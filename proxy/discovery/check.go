package discovery

import (
	"errors"
	"strings"

	"kvca/internal/filewatch"
)

// CheckFile reads the list of backends that a spec file:PATH names, and joins all that is
// wrong with it. It is nil for specs of other kinds, which would have to ask others.
func CheckFile(spec string) error {
	path, is := strings.CutPrefix(spec, "file:")
	if !is {
		return nil
	}
	path, _, _ = strings.Cut(path, "?")
	text, err := filewatch.Read(path, maxFileBytes)
	if err != nil {
		return err
	}
	elements, err := readList(path, text)
	if err != nil {
		return err
	}
	var faults []error
	for _, e := range elements {
		faults = append(faults, e.err)
	}
	return errors.Join(faults...)
}
