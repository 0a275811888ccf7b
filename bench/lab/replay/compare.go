package main

import (
	"fmt"
	"io"
	"maps"
	"path"
	"slices"
	"strings"
)

// outcome has the records of one exchange: through the release, through this version, and without a gateway.
type outcome struct {
	exchange                 *exchange
	release, current, direct record
}

// difference is one name whose values differ between the release and this version. An absent value is "".
type difference struct {
	exchange                       *exchange
	name, release, current, direct string
	// currentRecord has all values of this version.
	currentRecord record
}

func (o outcome) differences() (all []difference) {
	names := maps.Clone(o.release)
	maps.Copy(names, o.current)
	for _, name := range slices.Sorted(maps.Keys(names)) {
		if o.release[name] != o.current[name] {
			all = append(all, difference{o.exchange, name, o.release[name], o.current[name], o.direct[name], o.current})
		}
	}
	return all
}

// change is an intended difference from some releases.
type change struct {
	reason string
	// from has the commits of those releases.
	from []string
	// where selects the exchanges, and names has patterns for the names in their records.
	where func(*exchange) bool
	names []string
	// now checks this version's value, so that the entry does not hide another fault in the same place.
	now func(difference) bool
}

func (c *change) explains(d difference) bool {
	matches := func(pattern string) bool {
		ok, _ := path.Match(pattern, d.name) // a bad pattern explains nothing, which is reported
		return ok
	}
	return slices.ContainsFunc(c.names, matches) && c.where(d.exchange) && c.now(d)
}

// verdict sorts the differences of a run.
type verdict struct {
	changes []*change
	// explained counts the differences of each change.
	explained  map[*change]int
	unexpected []difference
}

func judge(outcomes []outcome, changes []*change, release string) verdict {
	v := verdict{explained: make(map[*change]int)}
	v.changes = slices.DeleteFunc(slices.Clone(changes), func(c *change) bool { return !slices.Contains(c.from, release) })
	for _, o := range outcomes {
		for _, d := range o.differences() {
			isIntended := false
			for _, c := range v.changes {
				if c.explains(d) {
					v.explained[c]++
					isIntended = true
				}
			}
			if !isIntended {
				v.unexpected = append(v.unexpected, d)
			}
		}
	}
	return v
}

// err returns nil if the changes and the differences match each other.
func (v verdict) err() error {
	unused := len(v.changes) - len(v.explained)
	if len(v.unexpected) == 0 && unused == 0 {
		return nil
	}
	return fmt.Errorf("%d unexpected differences, and %d intended ones that did not occur: fix the code, or update bench/lab/replay/intended.go",
		len(v.unexpected), unused)
}

// print lists the changes, and the unexpected differences. Unless all is set, it shows one example for each name and variant, and
// combinations of variants only for names that differ nowhere else.
func (v verdict) print(w io.Writer, all bool) {
	for _, c := range v.changes {
		if count := v.explained[c]; count > 0 {
			fmt.Fprintf(w, "intended (%d): %s\n", count, c.reason)
		} else {
			fmt.Fprintf(w, "DID NOT OCCUR: %s\n", c.reason)
		}
	}
	simplestFirst := slices.Clone(v.unexpected)
	slices.SortStableFunc(simplestFirst, func(a, b difference) int { return len(a.exchange.variants) - len(b.exchange.variants) })
	shown := make(map[string]bool)
	for _, d := range simplestFirst {
		x := d.exchange
		// A difference of the plain exchange recurs with every variant, and a difference of one
		// variant in every engine and combination.
		plain := fmt.Sprint(d.name, x.setup.dialect.name)
		isKnown := shown[plain] || slices.ContainsFunc(x.variants, func(v *variant) bool { return shown[d.name+v.name] })
		if isKnown && !all {
			continue
		}
		switch len(x.variants) {
		case 0:
			shown[plain] = true
		default:
			shown[d.name+x.variants[0].name] = true
		}
		start := commonPrefix(d.release, d.current)
		fmt.Fprintf(w, "DIFFERS: %s [%v]\n  release: %s\n  now:     %s\n", d.name, x, excerpt(d.release, start), excerpt(d.current, start))
	}
}

func commonPrefix(a, b string) (length int) {
	for length < min(len(a), len(b)) && a[length] == b[length] {
		length++
	}
	return length
}

// excerpt quotes the part of a value around a position.
func excerpt(value string, at int) string {
	const before, after = 40, 120
	if value == "" {
		return "absent"
	}
	return fmt.Sprintf("%#q", strings.ToValidUTF8(value[max(at-before, 0):min(at+after, len(value))], ""))
}
