package recording

import (
	"fmt"
	"io"
	"os"
	"sync/atomic"
	"time"

	"kvca/bench/trace"
)

const wantFormats = "want a file of kvca record, an access log of kvca serve, a Mooncake trace, JSON lines of request bodies with times, " +
	"or CSV with columns for the time and the token counts"

// Options say how to read a file. The zero value reads the busiest model.
type Options struct {
	// Model chooses among the models of a file that has several.
	Model string
	// TimeUnit is that of times that are numbers, and BlockTokens what one hash id stands for. With 0 they
	// are taken from the content.
	TimeUnit    time.Duration
	BlockTokens int
	// From and To leave out the requests before and behind them.
	From, To Moment
	// Whole keeps up to 2 GiB of requests in place of MaxPartBytes. Of more, only the peak is kept.
	Whole bool
	// Progress, unless it is nil, counts the lines that were read.
	Progress *atomic.Int64
	// Seed and Limit hold for all formats, the others only for agent sessions.
	trace.Options
}

func (o *Options) maxBytes() int64 {
	if o.Whole {
		return maxWholeBytes
	}
	return MaxPartBytes
}

// format reads one kind of file.
type format interface {
	// parse fills e from a line, and reports whether that is a request to keep. A skipError says why it
	// is not. A line may be parsed a second time.
	parse(line []byte, e *entry) (keep bool, err error)
	// finish completes a model's entries, which ascend by time, and describes them in r.
	finish(entries []*entry, r *Recording) error
}

// Open reads a trace in any format, gzipped or not, and returns the requests of one model. Its memory
// is bounded whatever the file's length. A file that is cut off is read up to the cut. Errors name their line.
func Open(path string, o Options) (*Recording, error) {
	f, err := os.Open(path)
	if err != nil {
		return nil, fmt.Errorf("open trace: %w", err)
	}
	defer f.Close()
	var size int64
	if info, err := f.Stat(); err == nil && info.Mode().IsRegular() && o.Limit == 0 {
		size = info.Size()
	}
	r, err := read(f, size, o)
	if err != nil {
		return nil, fmt.Errorf("read trace %s: %w", path, err)
	}
	return r, nil
}

// read is Open for a reader of that size, 0 if it is unknown.
func read(in io.Reader, size int64, o Options) (*Recording, error) {
	f := &file{options: o, survey: newSurvey(), maxKept: maxWholeBytes}
	if again, ok := in.(io.ReadSeeker); ok {
		if _, err := again.Seek(0, io.SeekStart); err == nil {
			f.again, f.maxKept = again, maxOnePassBytes
		}
	}
	t, err := newText(in, size)
	if err != nil {
		return nil, err
	}
	f.text = t
	first, err := f.detect()
	switch {
	case err != nil:
		return nil, err
	case f.format == nil:
		return readAgentSessions(t.rest(first), o)
	}
	if err := f.firstPass(first); err != nil {
		return nil, fmt.Errorf("line %d: %w", t.number, err)
	}
	if err := f.damage.check(f.survey.requests); err != nil {
		return nil, err
	}
	return f.recording()
}

func readAgentSessions(in io.Reader, o Options) (*Recording, error) {
	sessions, err := trace.Read("agent sessions", in, o.Options)
	if err != nil {
		return nil, err
	}
	return &Recording{Format: "agent sessions", Sessions: sessions}, nil
}
