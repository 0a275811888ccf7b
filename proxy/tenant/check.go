package tenant

import (
	"log/slog"
	"time"
)

// Check reads the keys file at path as Open does, and puts nothing in force. refused joins
// the faults of single entries, without which the rest of the file would be served; err joins
// what is wrong with a file that Open does not take.
func Check(path string) (refused, err error) {
	d := &Directory{path: path, log: slog.New(slog.DiscardHandler), now: time.Now, files: []string{path}}
	s, faults := d.read(nil)
	if s == nil {
		return nil, faults
	}
	return faults, nil
}
