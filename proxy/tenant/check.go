package tenant

import (
	"log/slog"
	"time"
)

// Check validates the keys file at path without using it. refused joins the faults of single
// entries, which Open would skip. err joins the faults of a file that Open would reject.
func Check(path string) (refused, err error) {
	d := &Directory{path: path, log: slog.New(slog.DiscardHandler), now: time.Now, files: []string{path}}
	s, faults := d.read(nil)
	if s == nil {
		return nil, faults
	}
	return faults, nil
}
