package tenant

import (
	"fmt"
	"regexp"
	"strings"
	"time"

	"kvca/internal/waitlist"
	"kvca/proxy/document"
	"kvca/proxy/internal/queue"
)

const (
	maxTenants      = 5_000
	maxKeys         = 10_000
	maxModels       = 1024
	maxModelBytes   = 512
	lowestClass     = waitlist.FlexClass - 1
	defaultClass    = 5
	minPerSecond    = 1e-4
	maxPerSecond    = 1e9
	maxConcurrent   = 1_000_000
	minBurst        = 10 * time.Millisecond
	maxBurst        = time.Hour
	defaultBurst    = time.Second
	defaultAnonName = "anonymous"
)

// The bounds of a goal for the time per token.
const (
	MinTimePerToken = time.Millisecond
	MaxTimePerToken = 10 * time.Second // a bare 40 means seconds, and is meant as milliseconds
)

// MaxQueueWait bounds the wait that a tenant or a node may allow.
const MaxQueueWait = time.Hour

// tenant reads one tenant, or the anonymous one, which has no keys.
func (r *parsedFile) tenant(n document.Value, p position, anonymous bool) *tenantEntry {
	t := &Tenant{Class: defaultClass, Weight: 1}
	e := &tenantEntry{tenant: t, line: p.line}
	if anonymous {
		t.Name = defaultAnonName
	}
	named := p // where the name stands
	var salt, saltFile position
	inKeys := 0 // faults of keys
	takers := map[string]decodeFunc{
		"name":             noting(&named, r.scalar(wantName, t.setName)),
		"models":           func(n document.Value, p position) { r.models(t, n, p) },
		"cache_salt":       noting(&salt, r.salt(t)),
		"cache_salt_file":  noting(&saltFile, r.saltFile(t)),
		"class":            r.integer(&t.Class, 0, lowestClass),
		"time_per_token":   r.timePerToken(t),
		"queue_wait":       r.duration(&t.QueueWait, time.Millisecond, MaxQueueWait),
		"priority":         r.scalar("0 or 100", t.setPriority),
		"weight":           r.number(&t.Weight, queue.MinWeight, queue.MaxWeight),
		"reserved_percent": noting(&e.reserve, r.percent(&t.ReservedPercent)),
		"trusted":          r.boolean(&t.Trusted),
		"limits":           func(n document.Value, p position) { t.Limits = r.limits(t, "", n, p) },
		"per_model":        func(n document.Value, p position) { r.perModel(t, n, p) },
	}
	if !anonymous {
		takers["keys"] = func(n document.Value, p position) {
			before := r.faultCount()
			r.keys(e, n, p)
			inKeys += r.faultCount() - before
		}
	}
	before := r.faultCount()
	switch empty := n.Kind == document.Nothing; {
	case empty && anonymous:
		r.fault(p, "has nothing below it: write `anonymous: {}` to serve everyone without a key, every model and without a limit, or take the line out")
	case empty:
		r.fault(p, "is empty: want a tenant, with name, keys and what it may do")
		return e
	default:
		r.mapping(n, p, takers)
	}
	if salt.line > 0 && saltFile.line > 0 {
		r.fault(saltFile, "cache_salt on line %d already sets it: keep one", salt.line)
	}
	r.checkPerModel(t, p)
	e.faulty = r.faultCount()-before > inKeys
	r.checkUniqueName(t, named)
	return e
}

// checkUniqueName reports a missing or duplicate name.
func (r *parsedFile) checkUniqueName(t *Tenant, p position) {
	if t.Name == "" {
		if p.path == "" { // else the name itself has a fault
			r.fault(p, "the tenant has no name: want name: with its name for logs and metrics")
		}
		return
	}
	if line := r.nameLines[t.Name]; line > 0 {
		r.fault(p, "%q is already the tenant on line %d: want another name, or move the keys there", t.Name, line)
		return
	}
	r.nameLines[t.Name] = max(p.line, 1)
}

const wantName = "1 to 64 ASCII letters, digits and any of . _ - + @ : /"

var validName = regexp.MustCompile(`^[A-Za-z0-9._+@:/-]{1,64}$`)

func (t *Tenant) setName(text string) error {
	if !validName.MatchString(text) {
		return fmt.Errorf("%.80q is not a valid name: want %s", text, wantName)
	}
	t.Name = text
	return nil
}

// models reads names and prefixes. An empty list would allow all models, which is not
// what it looks like.
func (r *parsedFile) models(t *Tenant, n document.Value, p position) {
	const want = `a model's name, or its beginning and a *`
	r.list(n, p, "models", r.scalar(want, func(text string) error {
		t.Models = append(t.Models, text)
		if stem := strings.TrimSuffix(text, "*"); text == "" || len(text) > maxModelBytes || strings.Contains(stem, "*") {
			return fmt.Errorf("%.80q: want %s at the end", text, want)
		}
		return nil
	}))
	switch {
	case len(t.Models) == 0:
		r.fault(p, `is an empty list: want models, or "*" for all of them`)
	case len(t.Models) > maxModels:
		r.fault(p, "has %d models: want at most %d, or prefixes", len(t.Models), maxModels)
	}
}

func (r *parsedFile) timePerToken(t *Tenant) decodeFunc {
	return inRange(&r.decoder, &t.TimePerToken, MinTimePerToken, MaxTimePerToken, "a duration from %v to %v, such as 80ms", func(text string) (time.Duration, error) {
		t.goalLacksUnit = document.IsBareNumber(text)
		return document.Duration(text)
	})
}

func (r *parsedFile) salt(t *Tenant) decodeFunc {
	return r.scalar("a text, or cache_salt_file", func(text string) error {
		t.CacheSalt, r.salted = text, true
		return checkSalt(text)
	})
}

func (t *Tenant) setPriority(text string) error {
	if text == "100" {
		t.Priority = 100
	} else if text != "0" {
		return fmt.Errorf("%.40q: want 0 or 100, which is sent to engines; for the priority in the queue, set class: 0 (highest) to 9", text)
	}
	return nil
}
