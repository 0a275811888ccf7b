package state

import "fmt"

// Faults collects what is wrong with a configuration, so that all of it is reported at once. Pass
// it to errors.Join. Formats are the same as for fmt.Errorf.
type Faults []error

// Add adds a fault.
func (f *Faults) Add(format string, args ...any) { *f = append(*f, fmt.Errorf(format, args...)) }

// Want adds a fault unless ok.
func (f *Faults) Want(ok bool, format string, args ...any) {
	if !ok {
		f.Add(format, args...)
	}
}

// Wrap adds err under the name of its setting, unless it is nil.
func (f *Faults) Wrap(name string, err error) { f.Want(err == nil, "%s: %w", name, err) }
