package discovery

import (
	"cmp"
	"errors"
	"fmt"
	"maps"
	"net"
	"regexp"
	"slices"
	"strconv"
	"strings"

	"kvca/proxy/backend"
	"kvca/state"
)

// endpointSlice has the needed fields of an EndpointSlice of discovery.k8s.io/v1. Pods are read
// into it too.
type endpointSlice struct {
	Metadata    objectMeta  `json:"metadata"`
	AddressType string      `json:"addressType"`
	Endpoints   []endpoint  `json:"endpoints"`
	Ports       []slicePort `json:"ports"`
	Status      podStatus   `json:"status"` // for a pod
}

type objectMeta struct {
	Name            string            `json:"name"`
	ResourceVersion string            `json:"resourceVersion"`
	Continue        string            `json:"continue"` // for a list that has more pages
	Labels          map[string]string `json:"labels"`

	Annotations       portAnnotations `json:"annotations"`
	UID               string          `json:"uid"`
	DeletionTimestamp string          `json:"deletionTimestamp"`
}

type slicePort struct {
	Name string `json:"name"`
	Port int32  `json:"port"`
}

type endpoint struct {
	Addresses  []string   `json:"addresses"`
	Conditions conditions `json:"conditions"`
	TargetRef  *objectRef `json:"targetRef"`
	Zone       string     `json:"zone"`

	// These come from the pod's labels, and override the template's unless they are "". role is the
	// half of disaggregated requests that the engine takes. group names backends that get a share
	// of the traffic together, such as the backends of a new version. lockstep names data-parallel
	// ranks that take every step together. Only the pods of an InferencePool have the last two.
	role, group, lockstep string
}

// conditions default to the conditions of a working endpoint. The third condition, serving, is
// ignored because it stays true while a pod terminates.
type conditions struct {
	Ready       *bool `json:"ready"`
	Terminating *bool `json:"terminating"`
}

type objectRef struct {
	Kind      string `json:"kind"`
	Name      string `json:"name"`
	Namespace string `json:"namespace"`
	UID       string `json:"uid"`
}

// isTerminating reports whether the pod was deleted. It gets no new requests then, because its
// responses would be disconnected.
func (c conditions) isTerminating() bool { return c.Terminating != nil && *c.Terminating }

// isNotReady reports whether a pod that should serve fails its readiness probe or has crashed. With
// publishNotReadyAddresses, all endpoints report ready.
func (c conditions) isNotReady() bool { return c.Ready != nil && !*c.Ready && !c.isTerminating() }

// portChoice is which of a service's ports engines listen on.
type portChoice struct {
	name   string
	number uint16
}

// maxPortName is the longest name of a service's port, in characters.
const maxPortName = 63

func readPortChoice(text string) (portChoice, error) {
	if text == "" {
		return portChoice{}, nil
	}
	if n, err := strconv.ParseUint(text, 10, 16); err == nil && n > 0 {
		return portChoice{number: uint16(n)}, nil
	}
	if !isKubeName(text) || len(text) > maxPortName {
		return portChoice{}, fmt.Errorf("port %q: want a port's name or its number", text)
	}
	return portChoice{name: text}, nil
}

// defaultPortName is the port to use if a service has several and the spec names none.
const defaultPortName = "http"

// numberIn returns the chosen port's number in a slice, which lists pod ports. A headless service
// may list none; a given number is then used as it is.
func (p portChoice) numberIn(s *endpointSlice) (uint16, error) {
	if p.number != 0 && len(s.Ports) == 0 {
		return p.number, nil
	}
	known := make([]string, 0, len(s.Ports))
	for _, port := range s.Ports {
		name, number := port.Name, uint16(port.Port)
		if int32(number) != port.Port {
			number = 0 // out of range
		}
		if number != 0 && p.matches(name, number, len(s.Ports)) {
			return number, nil
		}
		known = append(known, fmt.Sprintf("%q (%d)", name, number))
	}
	return 0, fmt.Errorf("slice %s has the ports %s: name one of them in the spec", s.Metadata.Name, strings.Join(known, ", "))
}

func (p portChoice) matches(name string, number uint16, of int) bool {
	switch {
	case p.number != 0:
		return number == p.number
	case p.name != "":
		return name == p.name
	}
	return of == 1 || name == defaultPortName
}

// backendsOf converts slices to backends, sorted by ID. If an endpoint is in several slices, a
// usable entry wins, then IPv4. Invalid endpoints are skipped and returned as errors.
func backendsOf(slicesByName map[string]*endpointSlice, p portChoice, s backendTemplate) ([]backend.Config, error) {
	ordered := slices.SortedFunc(maps.Values(slicesByName), func(a, b *endpointSlice) int {
		return cmp.Or(cmp.Compare(rank(a), rank(b)), strings.Compare(a.Metadata.Name, b.Metadata.Name))
	})
	byID := make(map[string]backend.Config)
	var faults []error
	for _, one := range ordered {
		faults = append(faults, one.addBackends(byID, p, s)...)
	}
	list := slices.SortedFunc(maps.Values(byID), func(a, b backend.Config) int { return strings.Compare(a.ID, b.ID) })
	return list, errors.Join(faults[:min(len(faults), maxFaults)]...)
}

// addBackends adds the slice's endpoints to byID. It skips those with the role encode: they only
// encode media for other engines, and serve no client.
func (es *endpointSlice) addBackends(byID map[string]backend.Config, p portChoice, s backendTemplate) (faults []error) {
	if len(es.Endpoints) == 0 {
		return nil
	}
	port, err := p.numberIn(es)
	if err != nil {
		return []error{err}
	}
	s.config.Role = cmp.Or(es.Metadata.labelledRole(), s.config.Role)
	for i := range es.Endpoints {
		c := es.Endpoints[i].backend(port, s)
		if c.Role == roleEncode {
			continue
		}
		c, err := c.Complete()
		if err != nil {
			faults = append(faults, fmt.Errorf("slice %s: %w", es.Metadata.Name, err))
			continue
		}
		if known, twice := byID[c.ID]; !twice || !isUsable(&known) && isUsable(&c) {
			byID[c.ID] = c
		}
	}
	return faults
}

// maxFaults bounds the errors in one warning.
const maxFaults = 10

// rank puts IPv4 before the other families.
func rank(s *endpointSlice) int {
	if s.AddressType == "IPv4" {
		return 0
	}
	return 1
}

// backend converts an endpoint. All its addresses lead to one engine, so it uses the first.
func (e *endpoint) backend(port uint16, s backendTemplate) backend.Config {
	host := ""
	if len(e.Addresses) > 0 {
		host = e.Addresses[0]
	}
	c := s.at(host, port)
	if pod := e.TargetRef; pod != nil && pod.Kind == "Pod" && pod.Name != "" {
		id := pod.Name + "." + pod.Namespace + ":" + strconv.Itoa(int(port))
		if state.CheckBackendID(id) == nil { // if too long, the address stays the ID
			c.ID = id
		}
		c.Instance = pod.UID
	}
	c.Zone, c.Role = cmp.Or(e.Zone, c.Zone), cmp.Or(e.role, c.Role)
	c.Group = cmp.Or(e.group, c.Group)
	c.Lockstep = cmp.Or(e.lockstep, c.Lockstep)
	c.Draining = e.Conditions.isTerminating()
	c.PodNotReady = e.Conditions.isNotReady()
	if net.ParseIP(host) == nil && !isKubeName(host) {
		c.URL = "" // makes validation fail
	}
	return c
}

// isKubeName reports whether text is a valid Kubernetes name.
var isKubeName = regexp.MustCompile(`^[a-z0-9]([a-z0-9.-]{0,251}[a-z0-9])?$`).MatchString
