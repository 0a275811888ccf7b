package soak

import (
	"context"
	"crypto/rand"
	"crypto/sha256"
	"errors"
	"fmt"
	mathrand "math/rand/v2"
	"net/http"
	"os"
	"path/filepath"
	"syscall"
	"time"

	"kvca/bench/lab/testbed"
	"kvca/bench/sim/load"
)

const (
	sourceCount = nodeCount - 1
	// keyCount bounds the keys that a run can revoke.
	keyCount = 2000
)

func (w *World) sources() []*testbed.Node  { return w.Cluster.Nodes[:sourceCount] }
func (w *World) joinedNode() *testbed.Node { return w.Cluster.Nodes[sourceCount] }

func (w *World) keysFile(source int) string {
	return filepath.Join(w.env.Dir, fmt.Sprintf("keys-%d.yaml", source))
}

func apiKey(i int) string { return fmt.Sprint("soak-key-", i) }

// writeKeys writes a source's keys file without the keys that are revoked so far.
func (w *World) writeKeys(source int) error {
	text := []byte("anonymous: {}\ntenants:\n- name: acme\n  keys:\n")
	for i := w.revokedKeys; i < keyCount; i++ {
		text = fmt.Appendf(text, "  - sha256:%x\n", sha256.Sum256([]byte(apiKey(i))))
	}
	return os.WriteFile(w.keysFile(source), text, 0o600)
}

// giveFilesToSources writes the secrets and the keys files, and adds the flags for them and the configuration to the places.
func (w *World) giveFilesToSources(places []testbed.Place) (err error) {
	common := []string{"--debug-headers", "--lost-after", lostAfter.String(), "--drain-delay", "1s"}
	for _, flag := range []string{"cluster-secret-file", "hash-key-file"} {
		path, secret := filepath.Join(w.env.Dir, flag), make([]byte, 16)
		_, _ = rand.Read(secret) // never fails
		err = errors.Join(err, os.WriteFile(path, fmt.Appendf(nil, "%x", secret), 0o600))
		common = append(common, "--"+flag, path)
	}
	for i := range places {
		places[i].Flags = append(places[i].Flags, common...)
		if i < sourceCount {
			// The engines compare each body with its client's checksum, so none may get a cache salt.
			places[i].Flags = append(places[i].Flags, "--config", w.configFile(), "--keys-file", w.keysFile(i), "--share-caches")
			err = errors.Join(err, w.writeKeys(i))
		}
	}
	return err
}

// operatorFaults are the faults of a cluster with a joined node.
func operatorFaults() []Fault {
	return []Fault{
		{NodeKilled, killNode},
		{nodeStopped, stopNode},
		{"a node is restarted", func(ctx context.Context, w *World, r *mathrand.Rand, e *Event) error {
			return w.restartNode(ctx, w.anyNode(r, e), e)
		}},
		{BackendKilled, killBackend},
		{"a backend is drained", drainBackend},
		{"a backend leaves the files and returns", unlistBackend},
		{"a key is revoked", revokeKey},
		{"a source returns with an old keys file", returnWithOldKeys},
	}
}

func drainBackend(ctx context.Context, w *World, r *mathrand.Rand, e *Event) error {
	w.anyBackend(r, e)
	admin := w.Cluster.Nodes[r.IntN(nodeCount)]
	return errors.Join(admin.DrainBackend(ctx, e.Target, true), load.Sleep(ctx, between(r, time.Second, 3*time.Second)), admin.DrainBackend(ctx, e.Target, false))
}

// unlistBackend has one source read each edit at once, and the other up to two seconds later. The backend is the one whose streams last
// for seconds, so some outlast the edit.
func unlistBackend(ctx context.Context, w *World, r *mathrand.Rand, e *Event) error {
	e.Target = testbed.BackendID(slowStreamer)
	for _, id := range []string{e.Target, ""} {
		w.unlisted = id
		if err := errors.Join(w.writeConfig(), w.sources()[r.IntN(sourceCount)].Signal(syscall.SIGHUP), load.Sleep(ctx, between(r, time.Second, 4*time.Second))); err != nil {
			return err
		}
	}
	return w.reconfigure(ctx, w.MaxActive, nil)
}

func revokeKey(ctx context.Context, w *World, _ *mathrand.Rand, e *Event) error {
	e.Detail = apiKey(w.revokedKeys)
	w.revokedKeys++
	return errors.Join(w.writeKeys(0), w.writeKeys(1), testbed.AwaitNodes(ctx, w.Cluster.Nodes, w.keysFollowed))
}

// returnWithOldKeys revokes a key while one source is off. That source returns while the other is off, and gets the file only then.
func returnWithOldKeys(ctx context.Context, w *World, r *mathrand.Rand, e *Event) error {
	i := r.IntN(sourceCount)
	stale, edited, joined := w.sources()[i], w.sources()[1-i], []*testbed.Node{w.joinedNode()}
	e.Target, e.Detail = stale.Place.Name, apiKey(w.revokedKeys)
	stop := func(n *testbed.Node) error { return errors.Join(n.Signal(syscall.SIGTERM), n.Wait(ctx)) }
	start := func(n *testbed.Node) error {
		_, err := n.Restart(w.life, testbed.SettleTime)
		return errors.Join(err, load.Sleep(ctx, 2*time.Second), w.keysFollowed(ctx, joined))
	}
	w.revokedKeys++
	for _, step := range []func() error{
		func() error { return errors.Join(stop(stale), w.writeKeys(1-i)) },
		func() error { return testbed.AwaitNodes(ctx, joined, w.keysFollowed) },
		func() error { return stop(edited) },
		func() error { return start(stale) },
		func() error { return errors.Join(start(edited), w.writeKeys(i)) },
	} {
		if err := step(); err != nil {
			return err
		}
	}
	return testbed.AwaitNodes(ctx, w.Cluster.Nodes, w.keysFollowed)
}

// checkExcess checks the most requests that an engine has had at once, if a fault has raised that. docs/cluster.md has the bound: each
// other node may take the last slot too.
func (w *World) checkExcess(ctx context.Context) error {
	before, slots := w.peak(), int64(w.MaxActive)
	if err := w.recordBodies(ctx, w.engines...); err != nil || slots == 0 {
		return err
	}
	most := slots + nodeCount - 1
	if peak := w.peak(); peak > max(before, most) {
		return fmt.Errorf("an engine of %d slots had %d requests at once, want at most %d", slots, peak, most)
	}
	return nil
}

// keysFollowed checks that the nodes refuse the latest revoked keys, and accept the next one.
func (w *World) keysFollowed(ctx context.Context, nodes []*testbed.Node) error {
	const latest = 3
	for _, n := range nodes {
		for i := max(w.revokedKeys-latest, 0); i <= w.revokedKeys; i++ {
			want := http.StatusUnauthorized
			if i == w.revokedKeys {
				want = http.StatusOK
			}
			if got, err := statusFor(ctx, n, apiKey(i)); got != want {
				return errors.Join(fmt.Errorf("%s answers %d to %s, want %d", n.Place.Name, got, apiKey(i), want), err)
			}
		}
	}
	return nil
}

func statusFor(ctx context.Context, n *testbed.Node, key string) (status int, err error) {
	ctx, cancel := context.WithTimeout(ctx, requestTime)
	defer cancel()
	req, err := http.NewRequestWithContext(ctx, http.MethodGet, "http://"+n.Client+"/v1/models", nil)
	if err != nil {
		return 0, fmt.Errorf("make request: %w", err)
	}
	req.Header.Set("Authorization", "Bearer "+key)
	req.Close = true // a kept connection would count among the node's handles
	resp, err := http.DefaultClient.Do(req)
	if err != nil {
		return 0, err
	}
	return resp.StatusCode, resp.Body.Close()
}
