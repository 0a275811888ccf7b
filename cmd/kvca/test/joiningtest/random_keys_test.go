package joiningtest

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"net/http"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"testing"
	"time"

	"kvca/cmd/kvca/test/simtest/longtest"
)

func TestKeysThroughRandomOperations(t *testing.T) { playKeyStories(t, *firstSeed, *seedCount) }

func TestStudyOfKeysThroughRandomOperations(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	playKeyStories(t, 2, 3)
	playKeyStories(t, 1001, 200)
}

func playKeyStories(t *testing.T, first, count uint64) {
	for seed := first; seed < first+count; seed++ {
		t.Run(fmt.Sprint(seed), func(t *testing.T) {
			inKeyed(t, seed, func(k *keyed) { newKeyStory(k, seed).play() })
		})
	}
}

// keyHost is a node's host. a and b have keys files, and all but d have state directories.
type keyHost struct {
	name string
	keyHostFiles
	backups []keyHostFiles
	skew    time.Duration
	run     *gateway
}

type keyHostFiles struct {
	keys   []string // nil without a file; never changed in place
	weight int
	state  []byte // only in a backup
}

type keyStory struct {
	*keyed
	dice  *rand.Rand
	hosts []*keyHost
	// valid says whether each key must work in the end. It is false for a revoked key, and has no
	// entry if concurrent changes make the outcome undefined.
	valid map[string]bool
	// refusers lists, for each key, the nodes that have saved its revocation.
	refusers map[string][]string
	all      []string
	// weight is the weight that the tenant must have in the end.
	weight  int
	apart   []string
	history []string
}

func newKeyStory(k *keyed, seed uint64) *keyStory {
	k.seeds = []string{"a", "b", "c", "d"}
	y := &keyStory{keyed: k, dice: rand.New(rand.NewPCG(seed, 3)), valid: map[string]bool{}, refusers: map[string][]string{}, weight: 1}
	first := keyHostFiles{keys: []string{y.newKey(), y.newKey(), y.newKey()}, weight: 1}
	y.hosts = []*keyHost{{name: "a", keyHostFiles: first}, {name: "b", keyHostFiles: first}, {name: "c"}, {name: "d"}}
	for _, h := range y.hosts {
		h.skew = time.Duration(y.dice.IntN(48)-24) * time.Hour
	}
	return y
}

func (y *keyStory) newKey() string {
	key := fmt.Sprint("key", len(y.all))
	y.all, y.valid[key] = append(y.all, key), true
	return key
}

func (y *keyStory) note(what ...any) { y.history = append(y.history, fmt.Sprintln(what...)) }

func (y *keyStory) startHost(h *keyHost) {
	own := settings{}
	if h.keys != nil {
		own = settings{"backend": y.engines, "keys_file": y.writeKeys(h.name, h.weight, h.keys...)}
	}
	if h.name != "d" {
		y.saving(h.name, own)
	}
	y.note("start", h.name, h.keys, h.weight)
	h.run = y.startSkewed(h.name, own, h.skew)
	time.Sleep(3 * time.Second)
}

func (y *keyStory) stopHost(h *keyHost) {
	if h.run != nil {
		y.note("kill", h.name)
		h.run.kill()
		h.run = nil
	}
}

// unite heals the partition, and starts all nodes.
func (y *keyStory) unite() {
	y.note("heal")
	y.apart = nil
	y.network.Heal()
	for _, h := range y.hosts {
		if h.run == nil {
			y.startHost(h)
		}
	}
	time.Sleep(2 * quietTime)
}

// editFile adds a new key, and may remove one or put a removed one back. A stopped node sees the
// edit when it starts.
func (y *keyStory) editFile(h *keyHost) {
	other, keys := draw(y.dice, y.all), slices.Clone(h.keys)
	switch {
	case slices.Contains(keys, other):
		keys = slices.DeleteFunc(keys, func(key string) bool { return key == other })
		y.markRevoked(other)
	case h.run != nil && !y.valid[other]:
		keys = append(keys, other)
		delete(y.valid, other)
		delete(y.refusers, other)
	}
	h.keys = append(keys, y.newKey())
	y.saveEdit(h)
	if h.run == nil { // or else a second edit could hide this one
		y.startHost(h)
	}
}

// markRevoked records that a key must not work. If an edit has put the key back, its outcome stays
// undefined, because that node may have seen more revocations.
func (y *keyStory) markRevoked(key string) {
	if _, isKnown := y.valid[key]; isKnown {
		y.valid[key] = false
	}
}

func (y *keyStory) saveEdit(h *keyHost) {
	y.note("edit", h.name, h.keys, h.weight)
	y.writeKeys(h.name, h.weight, h.keys...)
	time.Sleep(editTime)
}

func (y *keyStory) runCommand(h *keyHost) {
	if y.dice.IntN(2) == 0 {
		key := y.newKey()
		status, change, _ := h.run.create("main", key)
		y.note("create", h.name, key, status, change.Confirmation)
		y.valid[key] = status == 201
		return
	}
	key := draw(y.dice, y.all)
	status, change := h.run.revoke(key)
	y.note("revoke", h.name, key, status, change.Confirmation)
	if _, isKnown := y.valid[key]; isKnown && len(change.Saved) > 0 {
		y.valid[key], y.refusers[key] = false, change.Saved
	} else if status != http.StatusNotFound && y.valid[key] {
		delete(y.valid, key)
	}
}

// restore restores a host's files from a backup, with or without the state directory. It first
// makes sure that another host has all changes.
func (y *keyStory) restore(h *keyHost) {
	y.unite()
	y.stopHost(h)
	last := h.keyHostFiles
	h.keyHostFiles = draw(y.dice, h.backups)
	os.RemoveAll(filepath.Dir(y.stateFile(h.name)))
	os.Mkdir(filepath.Dir(y.stateFile(h.name)), 0o700)
	if h.state != nil && y.dice.IntN(2) == 0 {
		os.WriteFile(y.stateFile(h.name), h.state, 0o600)
	} else { // in-memory files have no modification time, so the restored file counts as an edit
		for _, key := range last.keys {
			if !slices.Contains(h.keys, key) {
				y.markRevoked(key)
			}
		}
		if h.weight != last.weight {
			y.weight = h.weight
		}
	}
	y.note("restore", h.name)
	y.startHost(h)
}

func (y *keyStory) step() {
	h := draw(y.dice, y.hosts)
	h.state, _ = os.ReadFile(y.stateFile(h.name))
	h.backups = append(h.backups, h.keyHostFiles)
	switch action := y.dice.IntN(16); {
	case action < 4:
		y.editFile(draw(y.dice, y.hosts[:2]))
	case action < 5:
		y.unite()
		h, y.weight = draw(y.dice, y.hosts[:2]), len(y.history)
		h.weight = y.weight
		y.saveEdit(h)
	case action < 7:
		y.restore(h)
	case action < 9:
		y.apart = slices.DeleteFunc(slices.Clone(y.seeds), func(string) bool { return y.dice.IntN(3) > 0 })
		y.note("cut off", y.apart)
		y.network.Partition(y.apart)
	case action < 10:
		for _, h := range y.hosts {
			y.stopHost(h)
		}
		y.startHost(h)
	case h.run == nil:
		y.startHost(h)
	case action < 11:
		y.stopHost(h)
	case !slices.Contains(y.apart, h.name):
		y.runCommand(h)
	}
}

func (y *keyStory) checkRefusers() {
	for _, h := range y.hosts {
		for key, nodes := range y.refusers {
			if h.run != nil && slices.Contains(nodes, h.name) && !slices.Contains(y.apart, h.name) && h.run.accepts(key) {
				y.t.Errorf("%s accepts %s, whose revocation it has confirmed", h.name, key)
			}
		}
	}
}

func (y *keyStory) play() {
	const steps = 25
	y.unite()
	for range steps {
		y.step()
		y.checkRefusers()
		time.Sleep(time.Duration(y.dice.Float64() * float64(3*time.Second)))
	}
	y.unite()
	accepted := strings.Fields(y.hosts[0].run.acceptedOf(y.all...))
	for _, key := range slices.Sorted(maps.Keys(y.valid)) {
		if slices.Contains(accepted, key) != y.valid[key] {
			y.t.Errorf("%s should be valid: %t", key, y.valid[key])
		}
	}
	for _, h := range y.hosts {
		if got, weight := h.run.acceptedOf(y.all...), h.run.inForce().Tenants[0].Weight; got != strings.Join(accepted, " ") || weight != float64(y.weight) {
			y.t.Errorf("%s accepts %s with the weight %v, want %v with %d", h.name, got, weight, accepted, y.weight)
		}
	}
	if y.t.Failed() {
		y.t.Log("\n" + strings.Join(y.history, ""))
	}
}
