package accesslog

import (
	"io"
	"log/slog"
	"time"

	"github.com/prometheus/client_golang/prometheus"
)

// Values of Config.Format and Config.Client.
const (
	JSON = "json"
	Text = "text"

	ClientFull    = "full"    // the address
	ClientNetwork = "network" // its /24, or /48 of IPv6
	ClientHash    = "hash"    // a keyed hash: the same for the same address
	ClientNone    = "none"
)

// Stdout is the path that stands for standard output.
const Stdout = "-"

// Config says what is logged and where. Start from DefaultConfig. Open does not validate it: the
// flags do.
type Config struct {
	// Path is the file that is appended to; "-" is standard output.
	Path string
	// Format is "json" or "text". Default "json".
	Format string
	// Ratio is the share of requests without error that get a line, 0 to 1. A line
	// is about 600 bytes: at 1 a busy gateway writes gigabytes a day, at 0 there are
	// only errors and slow requests. Default 1.
	Ratio float64
	// Slow is the duration from which a request is always logged. Long answers are common, so a low
	// value defeats Ratio. Default 0: off.
	Slow time.Duration
	// Client is how the client's address is logged: one of the Client constants. Default "network".
	Client string
	// User adds the end user's name, cut to 256 bytes. Default false, since it may be a personal detail.
	User bool
	// Key makes address hashes equal across nodes and restarts. Default: random.
	Key []byte
	// MaxBytes bounds each of the two buffers. If it is too small, lines are dropped whenever the disk
	// pauses. Default 1 MiB.
	MaxBytes int
	// Logger reports write errors.
	Logger *slog.Logger
	// Registerer takes the metrics; nil for none.
	Registerer prometheus.Registerer
	// Output takes the place of standard output, in tests.
	Output io.Writer
}

// DefaultConfig returns the defaults. Path must still be set.
func DefaultConfig() Config {
	return Config{Format: JSON, Ratio: 1, Client: ClientNetwork, MaxBytes: 1 << 20, Logger: slog.Default()}
}
