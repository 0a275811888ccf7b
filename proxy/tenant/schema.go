package tenant

import (
	"fmt"
	"maps"
	"regexp"
	"slices"
	"strconv"
	"strings"
	"time"

	"kvca/internal/document"
	"kvca/router/queue/waitlist"
	"kvca/state/quota"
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

// MaxClientTimeout bounds the timeout that a tenant or a node may state for its clients.
const MaxClientTimeout = 24 * time.Hour

// tenant reads one tenant, or the anonymous one, which has no keys.
func (r *parsedFile) tenant(n document.Value, p position, anonymous bool) *tenantEntry {
	t := &Tenant{Class: defaultClass, Weight: 1}
	e := &tenantEntry{tenant: t, line: p.line}
	if anonymous {
		t.Name = defaultAnonName
	}
	named := p // the position of the name
	var salt, saltFile position
	inKeys := 0 // errors in keys
	takers := map[string]decodeFunc{"name": noting(&named, r.scalar(wantName, t.setName))}
	for _, f := range fields {
		if f.read != nil {
			takers[f.key] = f.read(r, e)
		}
	}
	takers["cache_salt"] = noting(&salt, takers["cache_salt"])
	if !r.isImported {
		takers["cache_salt_file"] = noting(&saltFile, r.saltFile(t))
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
	for _, f := range n.Fields { // a typo in the word must not revoke all keys, on all nodes
		if takers[f.Key] == nil && takers["keys"] != nil && misspelt(f.Key, "keys") {
			eachHash(f.Value, "", func(d digest, line int) { e.keys = append(e.keys, listedKey{digest: d, line: line}) })
		}
	}
	if salt.line > 0 && saltFile.line > 0 {
		r.fault(saltFile, "cache_salt on line %d already sets it: keep one", salt.line)
	}
	r.checkPerModel(t, p)
	// An error in a single API key does not make the tenant faulty.
	e.faulty = r.faultCount()-before > inKeys
	r.checkUniqueName(t, named)
	return e
}

// checkUniqueName reports a missing or duplicate name.
func (r *parsedFile) checkUniqueName(t *Tenant, p position) {
	if t.Name == "" {
		if p.path == "" { // else the name itself has an error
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
	return inRange(&r.decoder, &t.TimePerToken, MinTimePerToken, MaxTimePerToken, "a duration from %v to %v, such as 80ms", durationParser(&t.goalLacksUnit))
}

func (r *parsedFile) clientTimeout(t *Tenant) decodeFunc {
	return inRange(&r.decoder, &t.ClientTimeout, time.Second, MaxClientTimeout, "a duration from %v to %v, such as 10m", durationParser(&t.timeoutLacksUnit))
}

// durationParser returns a document.Duration that also notes whether its text is a bare number.
func durationParser(lacksUnit *bool) func(string) (time.Duration, error) {
	return func(text string) (time.Duration, error) {
		*lacksUnit = document.IsBareNumber(text)
		return document.Duration(text)
	}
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

// keys reads the list of a tenant's keys. A hash in a faulty line is listed too, so that its tenant
// keeps the key if it had it before.
func (r *parsedFile) keys(e *tenantEntry, n document.Value, p position) {
	sound, expires := make(map[digest]*key), make(map[digest]time.Time)
	r.list(n, p, "hashes", func(n document.Value, p position) {
		before := r.faultCount()
		k := r.key(n, p)
		expires[k.digest] = k.expires
		if r.faultCount() == before {
			sound[k.digest] = k
		}
	})
	listed := make(map[digest]bool)
	eachHash(n, "", func(d digest, line int) {
		if !listed[d] {
			listed[d] = true
			e.keys = append(e.keys, listedKey{digest: d, line: line, key: sound[d], expires: expires[d]})
		}
	})
}

// eachHash finds the hashes in a value of any shape, except in notes.
func eachHash(n document.Value, prefix string, found func(d digest, line int)) {
	for _, e := range n.List {
		eachHash(e, "", found)
	}
	for _, f := range n.Fields {
		switch f.Key {
		case "note":
		case "sha256":
			eachHash(f.Value, hashPrefix, found)
		default:
			eachHash(f.Value, "", found)
		}
	}
	if n.Kind == document.Scalar {
		if d, err := parseHash(prefix + n.Text); err == nil {
			found(d, n.Line)
		}
	}
}

// key reads a hash, or a mapping with a hash, an expiry and a note. Inside braces YAML parses an
// unquoted sha256:... as a mapping, so that form is accepted too.
func (r *parsedFile) key(n document.Value, p position) *key {
	k := new(key)
	hashes := 0
	take := func(prefix string) decodeFunc {
		return func(n document.Value, p position) {
			if hashes++; hashes > 1 {
				r.fault(p, "a second hash: want an element of the list for each")
				return
			}
			r.hash(k, prefix, n, p)
		}
	}
	switch n.Kind {
	case document.Mapping:
		r.secret = true // an unknown key may be a misplaced secret
		r.mapping(n, p, map[string]decodeFunc{
			"hash":    take(""),
			"sha256":  take(hashPrefix),
			"expires": r.scalar(wantExpiry, k.setExpiry),
			"note":    optional(r.scalar(wantNote, k.setNote)),
		})
		r.secret = false
		if hashes == 0 {
			r.fault(p, "has no hash: want hash: sha256:... beside the rest")
		}
	default:
		r.hash(k, "", n, p)
	}
	return k
}

func (r *parsedFile) hash(k *key, prefix string, n document.Value, p position) {
	r.scalar("a hash such as sha256:..., or a mapping with hash, expires and note", func(text string) (err error) {
		if k.digest, err = parseHash(prefix + text); err != nil {
			return err
		}
		if line := r.digestLine[k.digest]; line > 0 {
			return fmt.Errorf("is already the key on line %d: a key belongs to one tenant", line)
		}
		r.digestLine[k.digest] = max(p.line, 1)
		return nil
	})(n, p)
}

var wantNote = fmt.Sprintf("a text of at most %d bytes", MaxNoteBytes)

func (k *key) setNote(text string) error {
	if k.note = text; len(text) > MaxNoteBytes {
		return fmt.Errorf("has %d bytes: want %s", len(text), wantNote)
	}
	return nil
}

// limits reads one set of limits, whose name is as in Tenant.CachedTokenWeights. It rejects zero,
// which means "unlimited" in Limits but reads as "nothing allowed".
func (r *parsedFile) limits(t *Tenant, name string, n document.Value, p position) quota.Limit {
	var l quota.Limit
	before := r.faultCount()
	var burst position
	weight := -1.0
	r.mapping(n, p, map[string]decodeFunc{
		"requests_per_second": r.rate(&l.Requests),
		"tokens_per_second":   r.rate(&l.Tokens),
		"concurrent":          r.integer(&l.Concurrent, 1, maxConcurrent),
		"burst":               noting(&burst, r.duration(&l.Burst, minBurst, maxBurst)),
		"cached_token_weight": r.number(&weight, 0, 1),
	})
	if weight >= 0 {
		t.setCachedWeight(name, weight)
	}
	rated := l.Requests > 0 || l.Tokens > 0
	if r.isImported && !rated { // one node has set the burst, and another has removed the rate
		l.Burst = 0
	} else if burst.path != "" && !rated && r.faultCount() == before {
		r.fault(burst, "has no rate to apply to: want it beside requests_per_second or tokens_per_second")
	}
	if rated && l.Burst == 0 {
		l.Burst = defaultBurst
	}
	return l
}

func (r *parsedFile) rate(into *float64) decodeFunc {
	take := r.number(into, minPerSecond, maxPerSecond)
	return func(n document.Value, p position) {
		if v, err := strconv.ParseFloat(n.Text, 64); err == nil && v == 0 {
			r.fault(p, "0 would be no limit: leave it out for none; to block a tenant, remove its keys")
			return
		}
		take(n, p)
	}
}

func (r *parsedFile) perModel(t *Tenant, n document.Value, p position) {
	t.PerModel = make(map[string]quota.Limit)
	r.fields(n, p, nil, func(model string, n document.Value, p position) {
		if model == "" || len(model) > maxModelBytes || strings.HasSuffix(model, "*") {
			r.fault(p, "want the name of one model, without a *")
		}
		if len(t.PerModel) == maxModels {
			r.fault(p, "more than %d models: want fewer", maxModels)
			return
		}
		t.PerModel[model] = r.limits(t, model, n, p)
	})
}

// checkPerModel reports limits on models that the tenant may not use. Edits on different nodes may
// combine to such a limit, so it is only dropped from the cluster's tenants.
func (r *parsedFile) checkPerModel(t *Tenant, p position) {
	for _, model := range slices.Sorted(maps.Keys(t.PerModel)) {
		switch {
		case t.Allows(model):
		case r.isImported:
			delete(t.PerModel, model)
		default:
			r.fault(p, "per_model: %.80q is not one of the tenant's models: add it to models, or remove it here", model)
		}
	}
}
