package engine

import (
	"cmp"
	"context"
	"net/http"
	"time"
)

// StopWay is a way in which an engine's processes end.
type StopWay string

// The ways in which Server.Stop ends an engine, as vLLM 0.32 was seen to end.
const (
	// Terminate is SIGTERM. The engine aborts its requests, which end in good form with the text that they have. /health says 200
	// for another 150 ms. In that time a new request gets 500, or hangs if its prompt is token ids.
	//
	// A real vLLM often kills its core before the aborts are out, and then all its requests hang. For that end, use
	// TerminateGracefully with a ShutdownTimeout of a millisecond.
	Terminate StopWay = "terminate"
	// TerminateGracefully is SIGTERM with --shutdown-timeout. The engine goes on with its requests and passes /health. A new request
	// gets 500, or is aborted before any output if its prompt is token ids. Requests that outlast the timeout hang.
	TerminateGracefully StopWay = "terminate-gracefully"
	// KillCore is SIGKILL of the engine core. The API server notices after 150 ms, and ends every request with an internal error.
	KillCore StopWay = "kill-core"
	// KillAll is SIGKILL of all processes. Every connection is cut.
	KillAll StopWay = "kill-all"
)

// StopWays lists all ways, for tests that draw one.
func StopWays() []StopWay { return []StopWay{Terminate, TerminateGracefully, KillCore, KillAll} }

// StopConfig says how an engine stops. Its times are the clock's: ServerConfig.Speedup does not shorten them.
type StopConfig struct {
	// Way is one of StopWays. Any other value means KillAll, and so does every way where the server plays SGLang.
	Way StopWay
	// ShutdownTimeout is how long TerminateGracefully lets requests go on; 5 s by default.
	ShutdownTimeout time.Duration
	// KillAfter is when a supervisor kills what is left, counted from the signal; 30 s by default, as in Kubernetes. Until then a
	// request that hangs keeps its connection.
	KillAfter time.Duration
}

const (
	noticeDelay    = 150 * time.Millisecond // from the core's end until the API server knows of it
	portCloseDelay = 50 * time.Millisecond  // from then until the port is closed
	idlePoll       = 10 * time.Millisecond  // between two looks at whether the last request has ended
)

// Stop ends the engine in one of vLLM's ways. door is the HTTP server that serves s. Stop closes its port when vLLM would, and open
// connections last until their requests end.
//
// Stop returns when the engine's process would have ended: with its last connection, after KillAfter, or when ctx ends or Close is
// called. Both s and door are closed then. An engine that comes back is a new Server behind a new door.
func (s *Server) Stop(ctx context.Context, door *http.Server, cfg StopConfig) {
	ctx, cancel := context.WithTimeout(ctx, cmp.Or(cfg.KillAfter, 30*time.Second))
	defer cancel()
	if !s.playsSGLang() && s.stopCore(ctx, cfg) {
		_ = door.Shutdown(ctx) // what is left after an error is cut below
	}
	_ = door.Close()
	s.Close()
}

// stopCore takes the engine up to the closing of its port. It reports whether the API server has outlived the core.
func (s *Server) stopCore(ctx context.Context, cfg StopConfig) bool {
	switch cfg.Way {
	case Terminate:
		s.terminating.Store(true)
		s.setCore(coreDraining)
		s.openGates()
		s.abortAll()
		s.sleep(ctx, tick) // for the requests that the gates have held
		s.setCore(coreSilent)
		s.sleep(ctx, noticeDelay-tick)
		s.coreLost.Store(true)
		s.sleep(ctx, portCloseDelay)
	case TerminateGracefully:
		s.terminating.Store(true)
		s.setCore(coreDraining)
		s.awaitIdle(ctx, cmp.Or(cfg.ShutdownTimeout, 5*time.Second))
		s.setCore(coreSilent)
		s.sleep(ctx, portCloseDelay)
	case KillCore:
		s.setCore(coreSilent)
		s.sleep(ctx, noticeDelay)
		s.coreLost.Store(true)
		s.setCore(coreFailed)
		s.openGates()
		s.sleep(ctx, portCloseDelay)
	default:
		return false
	}
	return true
}

func (s *Server) setCore(state coreState) {
	for _, r := range s.ranks {
		r.driver.setCore(state)
	}
}

// openGates lets the requests that a pause or a sleep holds meet the core's end.
func (s *Server) openGates() {
	s.asleep.open()
	s.paused.open()
	s.updating.open()
}

// awaitIdle waits at most limit until the engine has no request.
func (s *Server) awaitIdle(ctx context.Context, limit time.Duration) {
	ctx, cancel := context.WithTimeout(ctx, limit)
	defer cancel()
	for s.Live() > 0 {
		if !s.sleep(ctx, idlePoll) {
			return
		}
	}
}

// sleep reports whether d has passed before ctx ended or the server was closed.
func (s *Server) sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-time.After(d):
		return true
	case <-ctx.Done():
	case <-s.driver.stopped:
	}
	return false
}
