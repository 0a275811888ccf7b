package admissiontest

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"io/fs"
	"os"
	"strings"
)

// baselines is the name of a file that keeps the figures of the runs without auto, or "" for none. A line has a run's description,
// a tab, and JSON. Lines are only appended, so several processes may share the file.
type baselines string

// get returns a run's figures from the file, or plays the run and adds them.
func (b baselines) get(ctx context.Context, d draw, mode string) (f figures, err error) {
	key := fmt.Sprintf("%s %d %v\t", mode, d.seed, d)
	text, err := os.ReadFile(string(b))
	if err != nil && !errors.Is(err, fs.ErrNotExist) {
		return f, err
	}
	if _, rest, found := strings.Cut(string(text), key); found {
		err = json.NewDecoder(strings.NewReader(rest)).Decode(&f)
		return f, err
	}
	r, err := runChild(ctx, d, mode)
	if err != nil || b == "" {
		return r.figures, err
	}
	return r.figures, b.appendLine(key + asJSON(r.figures))
}

func (b baselines) appendLine(line string) error {
	file, err := os.OpenFile(string(b), os.O_APPEND|os.O_CREATE|os.O_WRONLY, 0o644)
	if err != nil {
		return err
	}
	_, err = file.WriteString(line + "\n")
	return errors.Join(err, file.Close())
}
