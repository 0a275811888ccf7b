package document

import (
	"fmt"
	"strings"
)

// Faults flattens an error made by errors.Join.
func Faults(err error) []error {
	if err == nil {
		return nil
	}
	joined, ok := err.(interface{ Unwrap() []error })
	if !ok {
		return []error{err}
	}
	var list []error
	for _, e := range joined.Unwrap() {
		list = append(list, Faults(e)...)
	}
	return list
}

// JoinNames joins up to 20 names for a message, and counts the others.
func JoinNames(names []string) string {
	const most = 20
	if more := len(names) - most; more > 0 {
		return fmt.Sprintf("%s and %d more", strings.Join(names[:most], ", "), more)
	}
	return strings.Join(names, ", ")
}
