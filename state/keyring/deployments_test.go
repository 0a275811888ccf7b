package keyring

import (
	"fmt"
	"maps"
	"math/rand/v2"
	"slices"
	"strings"
	"testing"
	"time"
)

// deployment is a cluster under random operations, with a model of what its operators have asked for.
type deployment struct {
	dice  *rand.Rand
	hosts []*host
	files [][]string // each host's file, as arguments for the function file
	// commits are the files that were deployed so far.
	commits [][]string
	// works says whether each key must work in the end.
	works map[string]bool
	// limits has the last value of each limit of the tenant main.
	limits  map[string]int
	history []string
}

func (d *deployment) note(what ...any) { d.history = append(d.history, fmt.Sprintln(what...)) }

func (d *deployment) newKey() string {
	key := fmt.Sprint("key", len(d.works))
	d.works[key] = true
	return key
}

// others returns the hosts that host i reaches: all, or none in a partition.
func (d *deployment) others(i int, isCutOff bool) []*host {
	if isCutOff {
		return nil
	}
	return slices.Delete(slices.Clone(d.hosts), i, i+1)
}

// install gives a host a file, in one of the ways that tools do. The model has no restorations, so
// a running node's file never gets a removed key back.
func (d *deployment) install(i int, words []string) {
	h, way := d.hosts[i], d.dice.IntN(4)
	for _, word := range d.files[i] {
		if _, isKey := d.works[word]; isKey && !slices.Contains(words, word) {
			d.works[word] = false
		}
	}
	isReturning := slices.ContainsFunc(words, func(word string) bool {
		works, isKey := d.works[word]
		return isKey && !works && !slices.Contains(d.files[i], word)
	})
	peers := d.others(i, d.dice.IntN(3) == 0)
	d.note("install", h.name, words, "in the way", way, "with", len(peers), "peers")
	switch {
	case way == 0 && !isReturning:
		h.edit(file(words...), peers...)
	case way == 1: // the host loses its state, after the peers have received it
		h.hear(d.others(i, false)...)
		h.Settle(h.tick(), true)
		h.hear(d.others(i, false)...)
		d.hosts[i] = join(h.now, h.name, file(words...), d.others(i, false)...)
	case way == 2:
		h.name += "'"
		fallthrough
	default:
		h.restart(file(words...), peers...)
	}
	d.files[i] = words
}

// changeLimit edits one limit in one host's file, whose other limits may be out of date.
func (d *deployment) changeLimit(i int) {
	name := fmt.Sprint("limit", d.dice.IntN(3))
	d.limits[name] = len(d.history)
	leaves := settingsOf(file(d.files[i]...).Tenants["main"], nil)
	leaves[`["limits","`+name+`"]`] = fmt.Sprint(d.limits[name])
	delete(leaves, `["name"]`)
	text := leaves.encode()
	d.install(i, append(keysIn(d.files[i]), "main="+text[1:len(text)-1]))
}

func keysIn(words []string) []string {
	return slices.DeleteFunc(slices.Clone(words), func(word string) bool { return strings.Contains(word, "=") })
}

// deploy gives all hosts the same keys, in any order.
func (d *deployment) deploy(keys []string) {
	d.commits = append(d.commits, keys)
	for _, i := range d.dice.Perm(len(d.hosts)) {
		d.install(i, append(slices.Clone(keys), d.files[i][len(keysIn(d.files[i])):]...))
	}
}

func (d *deployment) step() {
	i := d.dice.IntN(len(d.hosts))
	h, keys := d.hosts[i], keysIn(d.files[i])
	switch d.dice.IntN(7) {
	case 0:
		d.deploy(append(keys, d.newKey()))
	case 1:
		d.deploy(d.commits[d.dice.IntN(len(d.commits))])
	case 2:
		d.install(i, slices.Insert(slices.Clone(d.files[i]), 0, d.newKey()))
	case 3:
		d.install(i, d.files[i][min(len(keys), 1):])
	case 4:
		d.changeLimit(i)
	case 5:
		key := d.newKey()
		d.note("create", key, "at", h.name)
		h.AddKey(key, `{"tenant":"main"}`, h.tick())
	default:
		key := fmt.Sprint("key", d.dice.IntN(len(d.works)))
		d.note("revoke", key, "at", h.name)
		h.Revoke(key, h.tick().Add(time.Duration(d.dice.IntN(48)-24)*time.Hour))
		d.works[key] = false
	}
}

func TestDeploymentsKeepEveryKeyThatNobodyRemovedAndNoOther(t *testing.T) {
	for seed := range uint64(150) {
		d := &deployment{dice: rand.New(rand.NewPCG(seed, 7)), works: map[string]bool{}, limits: map[string]int{}}
		clock, shared := newClock(), d.newKey()
		for i := range 3 {
			d.files = append(d.files, []string{shared, d.newKey()})
			d.hosts = append(d.hosts, join(clock, fmt.Sprint("gw", i), file(d.files[i]...), d.hosts...))
		}
		d.commits = slices.Clone(d.files)
		for range 20 {
			d.step()
		}
		d.hosts[0].hear(d.hosts[1:]...)
		maps.DeleteFunc(d.works, func(_ string, works bool) bool { return !works })
		want, limits := strings.Join(slices.Sorted(maps.Keys(d.works)), " "), settings{}
		for name, value := range d.limits {
			limits[`["limits","`+name+`"]`] = fmt.Sprint(value)
		}
		for _, h := range d.hosts {
			got := settingsOf(h.active.Tenants["main"], map[string]string{"name": `"main"`, "weight": "1"})
			if h.workingKeys() != want || !maps.Equal(got, limits) {
				t.Fatalf("seed %d: %s has %q and %v, want %q and %v, after\n%s", seed, h.name, h.workingKeys(), got, want, limits, strings.Join(d.history, ""))
			}
		}
	}
}
