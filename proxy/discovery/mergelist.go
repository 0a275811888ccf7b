package discovery

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"kvca/proxy/backend"
)

// mergeList is the list that counts where single elements of a file may be faulty. A
// faulty element leaves the backend that it means as it was in last, the list before. If
// it can't be told which one it means, every backend stays that is missing in the file.
// The error has the faults, nil for none.
func mergeList(elements []element, last []backend.Config) ([]backend.Config, error) {
	list := []backend.Config{}
	place := make(map[string]int, len(elements)) // of an id in list
	add := func(c backend.Config) {
		place[c.ID] = len(list)
		list = append(list, c)
	}
	for _, e := range elements {
		if e.err == nil {
			add(e.config)
		}
	}
	var faults []error
	unclear := false
	for _, e := range elements {
		if e.err == nil {
			continue
		}
		faults = append(faults, e.err)
		before, found := e.find(last, place)
		i, listed := place[before.ID]
		switch {
		case !found:
			unclear = true
		case !listed:
			add(before)
		case e.config.ID == before.ID: // two elements have its id: it stays as it was
			list[i] = before
		}
	}
	if !unclear {
		return list, joinFaults(faults)
	}
	var missing []string
	for _, c := range last {
		if _, listed := place[c.ID]; !listed {
			add(c)
			missing = append(missing, c.ID)
		}
	}
	if len(missing) > 0 {
		faults = append([]error{fmt.Errorf("a faulty element may mean any backend that is missing in the file, so these stay until it is mended: %s", shorten(missing))}, faults...)
	}
	return list, joinFaults(faults)
}

// find is the backend of last that a faulty element means: the one with its id, its URL,
// or the id that its URL gives. One that no other element has comes first.
func (e element) find(last []backend.Config, listed map[string]int) (backend.Config, bool) {
	url := strings.TrimRight(e.config.URL, "/")
	byURL, err := backend.Config{URL: e.config.URL}.Complete()
	means := func(c backend.Config) bool {
		return c.ID == e.config.ID || url != "" && strings.TrimRight(c.URL, "/") == url || err == nil && c.ID == byURL.ID
	}
	i := slices.IndexFunc(last, func(c backend.Config) bool {
		_, taken := listed[c.ID]
		return !taken && means(c)
	})
	if i < 0 {
		i = slices.IndexFunc(last, means)
	}
	if i < 0 {
		return backend.Config{}, false
	}
	return last[i], true
}

// joinFaults joins the first faults and counts the others.
func joinFaults(faults []error) error {
	const most = 50
	if more := len(faults) - most; more > 0 {
		faults = append(faults[:most:most], fmt.Errorf("and %d faults more", more))
	}
	return errors.Join(faults...)
}

// shorten lists names for a log, not all where they are many.
func shorten(names []string) string {
	const most = 20
	if more := len(names) - most; more > 0 {
		return fmt.Sprintf("%s and %d more", strings.Join(names[:most], ", "), more)
	}
	return strings.Join(names, ", ")
}
