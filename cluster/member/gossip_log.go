package member

import (
	"context"
	"log"
	"log/slog"
	"strings"
	"time"
)

// gossipLog forwards memberlist's log to slog: at debug level, except for rate-limited warnings. It
// also parses the events that memberlist reports nowhere else. The texts are from memberlist
// v0.7, and a test checks each.
//
// log.Logger calls Write one line at a time.
type gossipLog struct {
	log   *slog.Logger
	event func(event, string) // the string is a node's name or where it came from, where that matters

	started time.Time
	last    time.Time // when a warning was written
	skipped int       // warnings since
}

// event is a condition that appears only in memberlist's log.
type event uint8

const (
	suspected   event = iota + 1 // this node's probe of the named one failed
	undecrypted                  // no key decrypts a message
	inClear                      // a message is not encrypted, but this node has keys
	noKey                        // a message is encrypted, but this node has no keys
	badPacket
	badStream
	queueFull // messages dropped
	tcpOnly   // UDP fails, TCP does not
)

// refuses reports whether the event is logged as a refusal.
func (e event) refuses() bool { return e == undecrypted || e == inClear || e == noKey }

// eventTexts are the lower-case texts that identify each event, in matching order.
var eventTexts = []struct {
	mark  string
	event event
}{
	{"suspect ", suspected},
	{"decrypt", undecrypted},
	{"no installed keys", undecrypted},
	{"encryption is configured but", inClear},
	{"encryption is not configured", noKey},
	{"over tcp but udp probes failed", tcpOnly},
	{"handler queue full", queueFull},
	{"failed to receive", badStream},
	{"failed to read remote state", badStream},
	{"received invalid msgtype", badStream},
	{"failed to decode", badPacket},
	{"truncated", badPacket},
	{"not supported", badPacket},
	{"checksum", badPacket},
	{"missing message type", badPacket},
	{"decompress", badPacket},
}

const warnEvery = 10 * time.Second

// rejoinTime is for how long after its start a node is expected to refute what peers remember of
// its previous run.
const rejoinTime = 30 * time.Second

func newGossipLog(logger *slog.Logger, on func(event, string)) *log.Logger {
	return log.New(&gossipLog{log: logger, event: on, started: time.Now()}, "", 0)
}

// Write takes one line.
func (g *gossipLog) Write(line []byte) (int, error) {
	level, text := splitLevel(string(line))
	e, name := parseEvent(text)
	if e != 0 {
		g.event(e, name)
	}
	if e.refuses() || strings.Contains(text, refusedPrefix) {
		level = slog.LevelDebug // logged as a refusal
	}
	if strings.HasPrefix(text, "Refuting ") && time.Since(g.started) < rejoinTime {
		level = slog.LevelDebug
	}
	g.emit(level, text)
	return len(line), nil
}

func (g *gossipLog) emit(level slog.Level, text string) {
	ctx := context.Background()
	if level >= slog.LevelWarn {
		if now := time.Now(); now.Sub(g.last) >= warnEvery {
			g.log.Log(ctx, slog.LevelWarn, "gossip", "text", text, "skipped", g.skipped)
			g.last, g.skipped = now, 0
			return
		}
		g.skipped++
	}
	g.log.Log(ctx, slog.LevelDebug, "gossip", "text", text)
}

// splitLevel takes "[WARN] memberlist: " off a line.
func splitLevel(line string) (slog.Level, string) {
	line = strings.TrimSpace(line)
	level := slog.LevelDebug
	if tag, rest, ok := strings.Cut(line, "] "); ok && strings.HasPrefix(tag, "[") {
		line = rest
		switch tag[1:] {
		case "WARN", "ERR", "ERROR":
			level = slog.LevelWarn
		}
	}
	return level, strings.TrimPrefix(line, "memberlist: ")
}

// parseEvent returns the event that a line reports, and its node.
func parseEvent(text string) (event, string) {
	lower := strings.ToLower(text)
	for _, e := range eventTexts {
		if !strings.Contains(lower, e.mark) {
			continue
		}
		if e.event != suspected {
			return e.event, remoteAddress(text)
		}
		// "Suspect <name> has failed, no acks received"
		rest, begins := strings.CutPrefix(text, "Suspect ")
		if name, _, ok := strings.Cut(rest, " has failed"); ok && begins {
			return suspected, name
		}
	}
	return 0, ""
}

// remoteAddress returns the address that a line is about, "" if it names none.
func remoteAddress(text string) string {
	if _, from, ok := strings.Cut(text, " from="); ok {
		return from
	}
	if rest, ok := strings.CutPrefix(text, "failed to join "); ok { // "failed to join <address>: <error>"
		at, _, _ := strings.Cut(rest, ": ")
		return at
	}
	return ""
}
