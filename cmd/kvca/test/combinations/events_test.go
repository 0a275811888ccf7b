package combinations

import (
	"fmt"
	"net/http"
	"slices"
	"sync"
	"time"

	"kvca/bench/sim/engine"
)

// reloadTime is a generous bound on the time that nodes take to apply a changed file.
const reloadTime = 6 * time.Second

// engineFault returns an activity that applies a fault to a random engine, once or twice.
func engineFault(fault func(*world, dice, *engineHost)) func(*world, dice) {
	return func(w *world, d dice) {
		for range d.between(1, 2) {
			time.Sleep(d.duration(time.Second, busyTime/2))
			if e := oneOf(d, w.fleet...); e.busy.CompareAndSwap(false, true) {
				fault(w, d, e)
				e.busy.Store(false)
			}
		}
	}
}

func aWhile(d dice) { time.Sleep(d.duration(time.Second, 12*time.Second)) }

// failAs makes the engine fail requests for a while, in the given mode of POST /sim/fail.
func (w *world) failAs(d dice, e *engineHost, mode string) {
	w.during(mode, e.id, func() {
		e.order(http.MethodPost, "/sim/fail", fmt.Sprintf(`{"mode":%q,"count":%d}`, mode, oneOf(d, 1, 5, -1, -1)))
		aWhile(d)
		e.order(http.MethodPost, "/sim/fail", `{"mode":"","count":0}`)
	})
}

// refuseForAWhile injects a failure after which the gateway retries on another engine.
func (w *world) refuseForAWhile(d dice, e *engineHost) {
	modes := []string{"429", "502", "503", "504", "refuse-before-headers"}
	if e.sglang {
		modes = append(modes, "full-queue", "waiting-timeout")
	}
	if e.role == engine.RolePrefill && w.protocol != engine.Mooncake { // Mooncake's responses never have transfer parameters
		modes = append(modes, "no-params")
	}
	if e.role == engine.RolePrefill && w.protocol != engine.NIXLPush && w.protocol != engine.Mooncake { // vLLM waits eight minutes for a lost push
		modes = append(modes, "lose-transfer")
	}
	w.failAs(d, e, oneOf(d, modes...))
}

// failForAWhile injects a failure that reaches the client.
func (w *world) failForAWhile(d dice, e *engineHost) {
	w.failAs(d, e, oneOf(d, "500", "break-stream", "error-event"))
}

// failHealthForAWhile makes an engine fail its health check while it continues to serve.
func (w *world) failHealthForAWhile(d dice, e *engineHost) {
	w.during("unhealthy", e.id, func() {
		e.order(http.MethodPost, "/sim/health", `{"healthy":false}`)
		time.Sleep(d.duration(time.Second, 25*time.Second))
		e.order(http.MethodPost, "/sim/health", `{"healthy":true}`)
	})
}

func (w *world) killForAWhile(d dice, e *engineHost) {
	w.during("killed", e.id, func() {
		e.kill()
		aWhile(d)
		e.start()
	})
}

func (w *world) killModelForAWhile(d dice) {
	time.Sleep(d.duration(time.Second, busyTime/2))
	seed := d.Uint64()
	var down sync.WaitGroup
	defer down.Wait()
	for _, e := range w.fleet {
		if e.model == mainModel && e.busy.CompareAndSwap(false, true) {
			down.Go(func() {
				w.killForAWhile(newDice(seed, ""), e)
				e.busy.Store(false)
			})
		}
	}
}

func (w *world) freezeForAWhile(d dice, e *engineHost) {
	w.during("frozen", e.id, func() {
		e.host.Pause()
		time.Sleep(d.duration(time.Second, 25*time.Second))
		e.host.Resume()
	})
}

// hangForAWhile hangs the engine's scheduler while its API stays healthy, and later restarts the
// engine.
func (w *world) hangForAWhile(d dice, e *engineHost) {
	w.during("hung", e.id, func() {
		e.order(http.MethodPost, "/sim/fail", `{"mode":"hang","count":-1}`)
		time.Sleep(d.duration(time.Second, 25*time.Second))
		e.kill()
		e.start()
	})
}

func (w *world) sleepForAWhile(d dice, e *engineHost) {
	w.during("asleep", e.id, func() {
		e.order(http.MethodPost, "/sleep", "")
		aWhile(d)
		e.order(http.MethodPost, "/wake_up", "")
	})
}

const (
	drained = "drained"
	removed = "removed"
)

func (w *world) drainForAWhile(d dice, e *engineHost) {
	running := w.running()
	if len(running) == 0 {
		return
	}
	w.during("draining", e.id, func() {
		if status, _ := w.askAdmin(oneOf(d, running...), http.MethodPost, "/backends/"+e.id+"/drain", ""); status/100 == 2 {
			w.during(drained, e.id, func() { aWhile(d) })
		}
		w.await(time.Minute, func() bool { return w.undrain(d, e) })
	})
}

// undrain asks a random node to undrain the engine, and reports whether the node accepted.
func (w *world) undrain(d dice, e *engineHost) bool {
	running := w.running()
	if len(running) == 0 {
		return false
	}
	status, _ := w.askAdmin(oneOf(d, running...), http.MethodPost, "/backends/"+e.id+"/undrain", "")
	return status/100 == 2
}

func (w *world) removeForAWhile(d dice, e *engineHost) {
	if w.has("discovery") && len(w.fleet) == 1 { // if service discovery returns an empty list, the backends are kept for a while
		return
	}
	w.during("leaving", e.id, func() {
		w.locked(func() { e.removed = true })
		w.writeFiles()
		time.Sleep(reloadTime)
		w.during(removed, e.id, func() { aWhile(d) })
		w.locked(func() { e.removed = false })
		w.writeFiles()
		time.Sleep(reloadTime)
	})
}

func (w *world) disturbEvents(d dice) {
	w.repeat(d, 4*time.Second, func(d dice) {
		mode := oneOf(d, "lost", "hole", "twice", "swapped", "short-replay")
		oneOf(d, w.fleet...).order(http.MethodPost, "/sim/events", fmt.Sprintf(`{"mode":%q,"count":%d}`, mode, d.between(1, 5)))
	})
}

// command sends a control request through a node's admin API or trusted listener.
func (w *world) command(d dice, target, body string) (s span, succeeded bool) {
	running := w.running()
	if len(running) == 0 {
		return s, false
	}
	g := oneOf(d, running...)
	s.from = w.now()
	var status int
	if d.chance(0.5) {
		status, _ = w.askAdmin(g, http.MethodPost, target, body)
	} else {
		status, _ = w.ask(http.MethodPost, "http://"+w.address(g.name)+trustedPort+target, body, "")
	}
	s.to = w.now()
	return s, status == http.StatusOK
}

// aborting is the kind of incident for an abort command. Such an incident has no host.
const aborting = "abort"

func (w *world) abortAll(d dice) {
	w.repeat(d, 8*time.Second, func(d dice) {
		path, body := "/abort_requests", "{}"
		if w.has("sglang") {
			path, body = "/abort_request", `{"abort_all":true}`
		}
		w.during(aborting, "", func() {
			if s, succeeded := w.command(d, path, body); succeeded {
				w.locked(func() { w.aborts = append(w.aborts, s) })
			}
		})
	})
}

func isFlush(path string) bool { return path == "/flush_cache" || path == "/reset_prefix_cache" }

func (w *world) flushCaches(d dice) {
	w.repeat(d, 5*time.Second, func(d dice) {
		model := oneOf(d, w.fleet...).model
		s, succeeded := w.command(d, "/flush_cache?model="+model, "")
		w.mu.Lock()
		defer w.mu.Unlock()
		for _, e := range w.fleet {
			got := slices.ContainsFunc(e.commands, func(at time.Duration) bool { return s.overlaps(span{at, at}) })
			if succeeded && e.model == model && !got && !w.hadIncident(e.id, s.widened(recoveryTime, 0), "leaving") {
				w.fail(promiseControl, "a flush of %s succeeded at %v, but %s did not get it", model, s, e.id)
			}
		}
	})
}

// flushDirectly clears the engines' caches without telling the gateway, as an RL trainer may do.
func (w *world) flushDirectly(d dice) {
	w.repeat(d, 5*time.Second, func(dice) {
		for _, e := range w.fleet {
			e.order(http.MethodPost, "/sim/clear", "")
		}
	})
}

// reloadedAlias exists only after a reload.
const reloadedAlias = "reloaded"

// reloadSettings changes options that can be reloaded, and checks that the nodes apply the change.
func (w *world) reloadSettings(d dice) {
	for range d.between(1, 2) {
		time.Sleep(d.duration(time.Second, busyTime/2))
		w.locked(func() {
			aliases, _ := w.settings["alias"].([]string)
			if entry := reloadedAlias + "=" + mainModel; !slices.Contains(aliases, entry) {
				w.settings["alias"] = append(slices.Clone(aliases), entry)
			}
			if len(w.tenants) > 0 {
				w.set(d, "keys-file", folder+keysFile, folder+copiedKeysFile)
			}
			for _, change := range reloadable {
				if d.chance(0.4) {
					w.set(d, change.option, change.values...)
				}
			}
		})
		w.writeFiles()
	}
	time.Sleep(reloadTime)
	r := w.newRequest(d)
	r.model = reloadedAlias
	r.setPrompt(d, chatAPI, []string{d.words(100)}, nil)
	w.send(d, r)
}

// reloadFirstKeys adds the keys file to nodes that started without one. The checks expect a tenant
// for each request, so this happens before the traffic starts.
func (w *world) reloadFirstKeys() {
	if w.has("late-keys") {
		w.locked(func() { w.settings["keys-file"] = folder + keysFile })
		w.writeFiles()
		time.Sleep(reloadTime)
	}
}

var reloadable = []struct {
	option string
	values []any
}{
	{"max-active", []any{0, 1, 3, "auto"}},
	{"session-wait", []any{"0s", "2s", "30s", "auto"}},
	{"policy", policies},
	{"stream-keepalive", []any{"0s", "500ms"}},
	{"keep-stream-options", []any{true, false}},
	{"cut-prompts", []any{true, false}},
	{"engine-priority", []any{true, false}},
	{"picker-fallbacks", []any{0, 1}},
	{"time-per-token", []any{"1ms", "80ms", "10s"}},
	{"queue-wait", []any{"4s", "30s", "auto"}},
	{"queue-size", []any{2, 8, 4096}},
	{"queue-bytes", []any{"1MiB", "256MiB"}},
	{"access-log-client", []any{"full", "none"}},
	{"access-log-slow", []any{"0s", "1s"}},
}

// replaceNode stops a random node by calling end, and starts it again.
func (w *world) replaceNode(d dice, what string, end func(*gateway)) {
	time.Sleep(d.duration(time.Second, busyTime*2/3))
	running := w.running()
	if len(running) < w.nodes {
		return
	}
	g := oneOf(d, running...)
	w.locked(func() { g.stopping = true })
	w.during(what, g.name, func() {
		end(g)
		<-g.done
		time.Sleep(d.duration(0, 5*time.Second))
		w.startGateway(g.index)
		w.awaitReady()
	})
}

func (w *world) restartNode(d dice) { w.replaceNode(d, "stopped", func(g *gateway) { g.stop() }) }

func (w *world) killNode(d dice) {
	w.replaceNode(d, "killed", func(g *gateway) {
		w.locked(func() { g.killed = true })
		w.network.Host(g.name).Kill()
		g.stop()
	})
}
