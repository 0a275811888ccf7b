package discovery

import (
	"errors"
	"fmt"
	"slices"
	"strings"

	"kvca/proxy/backend"
	"kvca/proxy/document"
)

// mergeList returns the backends of a file in which some elements may be invalid, and their errors.
// An invalid element keeps its backend's configuration from last, the previous list. If it matches
// no backend there, all backends missing from the file are kept.
func mergeList(elements []element, last []backend.Config) ([]backend.Config, error) {
	list := []backend.Config{}
	place := make(map[string]int, len(elements)) // index in list, by ID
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
		before, found := e.findPrevious(last, place)
		i, listed := place[before.ID]
		switch {
		case !found:
			unclear = true
		case !listed:
			add(before)
		case e.config.ID == before.ID: // a duplicate ID: keep the previous configuration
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
		faults = append([]error{fmt.Errorf("an invalid entry may refer to any backend missing from the file, so these stay until it is fixed: %s", document.JoinNames(missing))}, faults...)
	}
	return list, joinFaults(faults)
}

// findPrevious returns the backend in last that an invalid element refers to by ID, URL or default ID. It
// prefers one that no other element lists.
func (e element) findPrevious(last []backend.Config, listed map[string]int) (backend.Config, bool) {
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
