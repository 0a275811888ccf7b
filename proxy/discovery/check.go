package discovery

import (
	"errors"
	"strings"

	"kvca/proxy/filewatch"
)

// CheckFile returns all errors in the file of a file:PATH spec. It does not check other sources,
// which would need the network.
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
