package config

import (
	"cmp"
	"errors"
	"fmt"
	"log/slog"
	"maps"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"kvca/cluster/agent"
)

// Agent holds the settings of `kvca agent`.
type Agent struct {
	Nodes      []string
	Name       string
	TokenFile  string
	Events     map[string]string // event endpoints by backend ID
	Engines    map[string]string // base URLs by backend ID, for ID=auto
	ranks      int
	MaxBytes   int64
	SecretFile string

	CertFile, KeyFile, CAFile string

	Backend string   // ID of the engine that Command starts
	Command []string // the engine to start, nil for none
	Grace   time.Duration

	LogFormat string
	LogLevel  slog.Level
}

// ReadAgent reads the settings. It returns all errors at once.
func ReadAgent(c *cli.Context) (*Agent, error) {
	s := &Agent{
		Nodes: c.StringSlice("node"), Name: cmp.Or(c.String("name"), hostName()), TokenFile: c.String("token-file"),
		Engines:    make(map[string]string),
		SecretFile: c.String("cluster-secret-file"), CertFile: c.String("cluster-cert"), KeyFile: c.String("cluster-key"), CAFile: c.String("cluster-ca"),
		Backend: c.String("backend"), Command: c.Args().Slice(),
	}
	var wrong Faults
	note := func(flag string, err error) {
		if err != nil {
			wrong.AddFlag(flag, err.Error())
		}
	}
	settings := newSettings()
	for _, v := range c.StringSlice("events") {
		note("events", settings.addEvents(lowerAuto(v)))
	}
	s.Events = settings.Index.Events
	for _, v := range c.StringSlice("engine") {
		note("engine", s.addEngine(v))
	}
	note("max-bytes", store(&s.MaxBytes, sizeBetween(1<<20, 1<<40))(c.String("max-bytes")))
	note("ranks", store(&s.ranks, between(readCount, 1, 1024))(c.String("ranks")))
	note("grace", store(&s.Grace, durationBetween(0, day))(c.String("grace")))
	for _, key := range []string{"log_level", "log_format"} { // as a node reads them
		o := optionOf(settings.options(), key)
		note(o.Name, o.set(o.lowerWords(c.String(o.Name))))
	}
	for flag, err := range s.check() {
		note(flag, err)
	}
	slices.SortStableFunc(wrong, func(a, b fault) int { return strings.Compare(a.position, b.position) })
	s.LogFormat, s.LogLevel = settings.LogFormat, settings.LogLevel
	return s, wrong.Err()
}

func (s *Agent) addEngine(v string) error {
	id, base, found := strings.Cut(v, "=")
	u, err := url.Parse(base)
	if !found || id == "" || err != nil || u.Host == "" {
		return fmt.Errorf("%q: want ID=URL, such as gpu-1=http://127.0.0.1:8000", v)
	}
	s.Engines[id] = strings.TrimSuffix(base, "/")
	return nil
}

// check returns missing and conflicting settings, by flag.
func (s *Agent) check() map[string]error {
	wrong := make(map[string]error)
	if len(s.Nodes) == 0 {
		wrong["node"] = errors.New("missing: want the HOST:PORT of a node's --link")
	}
	for _, node := range s.Nodes {
		if checkPeer(node) != nil {
			wrong["node"] = fmt.Errorf("%q is not a node address: want the HOST:PORT of its --link, such as gw-1:7947", node)
		}
	}
	if s.TokenFile == "" {
		wrong["token-file"] = errors.New("missing: want a file with the forwarder's token")
	}
	switch {
	case len(s.Command) > 0 && s.Backend == "":
		wrong["backend"] = errors.New("missing: want the id that the started engine has at the gateway")
	case len(s.Command) == 0 && s.Backend != "":
		wrong["backend"] = fmt.Errorf("%q: want -- followed by a command, or --events", s.Backend)
	case len(s.Command) == 0 && len(s.Events) == 0:
		wrong["events"] = errors.New("missing: want ID=ENDPOINT, or an engine's command after --")
	case len(s.Command) > 0 && s.Events[s.Backend] != "":
		wrong["events"] = fmt.Errorf("%s: kvca agent chooses the endpoint of the engine that it starts: leave it out", s.Backend)
	}
	for id, spec := range s.Events {
		switch {
		case id == EveryBackend:
			wrong["events"] = errors.New("kvca agent needs its backends by name: want their ids instead of *")
		case spec == "auto" && s.Engines[id] == "":
			wrong["engine"] = fmt.Errorf("missing for %s: want %s=URL to ask where its events are", id, id)
		}
	}
	return wrong
}

// Backends lists the backends that the agent reports on, sorted by ID.
func (s *Agent) Backends() (list []agent.Backend) {
	for _, id := range slices.Sorted(maps.Keys(s.Events)) {
		list = append(list, agent.Backend{ID: id, Ranks: s.ranks})
	}
	return list
}
