package node

import (
	"crypto/tls"
	"fmt"
	"io"
	"log"
	"maps"
	"net/http"
	"slices"
	"strings"
	"sync"
	"testing"
	"time"

	"kvca/bench/sim/engine"
	"kvca/cmd/kvca/test/simtest"
	"kvca/cmd/kvca/test/simtest/longtest"
)

// engineSecrets are what an engine reads at its start.
type engineSecrets struct {
	key     string
	issuer  *simtest.Authority
	clients []*simtest.Authority
}

// rotatedFleet is three nodes under load in front of four engines, which require a key and a client
// certificate.
type rotatedFleet struct {
	*operatedFleet
	stops map[string]func() // by engine

	mu sync.Mutex
	// homes has the engine of each conversation's last turn, unless that engine has been drained since.
	homes   map[string]string
	drained string // the engine that is restarting
	stayed  int    // follow-ups that went to the engine in homes
}

var rotatedEngines = []string{"e1", "e2", "e3", "e4"}

func (f *rotatedFleet) startEngine(name string, secrets engineSecrets) {
	host := f.cluster.network.Host(name)
	e := engine.NewServer(engine.ServerConfig{Profile: slowProfile})
	e.Start(f.Context())
	server := &http.Server{ErrorLog: log.New(io.Discard, "", 0), Handler: http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		if strings.HasPrefix(r.URL.Path, "/v1") && r.Header.Get("Authorization") != "Bearer "+secrets.key {
			w.WriteHeader(http.StatusUnauthorized)
			return
		}
		if conversation := r.Header.Get("X-Chat-Id"); conversation != "" {
			f.noteTurn(conversation, name)
		}
		e.ServeHTTP(w, r)
	})}
	listener, err := host.Listen(443)
	f.must(err)
	go server.Serve(tls.NewListener(listener, secrets.issuer.ServerTLS(f.T, host.IP().String(), secrets.clients...)))
	f.stops[name] = sync.OnceFunc(func() {
		server.Close()
		e.Close()
	})
	f.Cleanup(f.stops[name])
}

func (f *rotatedFleet) noteTurn(conversation, engine string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	switch home := f.homes[conversation]; home {
	case "", f.drained:
	case engine:
		f.stayed++
	default:
		f.Errorf("conversation %s has gone from %s to %s, while %q restarts", conversation, home, engine, f.drained)
	}
	f.homes[conversation] = engine
}

// setDrained sets the engine that is restarting, or "" for none. It forgets the conversations of
// the previously drained engine.
func (f *rotatedFleet) setDrained(engine string) {
	f.mu.Lock()
	defer f.mu.Unlock()
	maps.DeleteFunc(f.homes, func(_, home string) bool { return home == f.drained })
	f.drained = engine
}

// restartInTurn does what restart.sh in docs/make-changes.md does.
func (f *rotatedFleet) restartInTurn(secrets engineSecrets) {
	for _, name := range rotatedEngines {
		f.setDrained(name)
		f.command(f.nodes[0], http.MethodPost, "/backends/"+name+"/drain", "")
		f.awaitAll(name+" is idle", func(n *configured) bool { return n.pool.Get(name).Status().Active == 0 })
		f.stops[name]()
		time.Sleep(3 * time.Second)
		f.startEngine(name, secrets)
		f.command(f.nodes[0], http.MethodPost, "/backends/"+name+"/undrain", "")
		f.awaitAll(name+" is healthy", func(n *configured) bool { return n.pool.Get(name).Health() == "healthy" })
		f.setDrained("")
	}
}

func (f *rotatedFleet) awaitAll(what string, holds func(*configured) bool) {
	f.Helper()
	deadline := time.Now().Add(time.Minute)
	for _, n := range f.nodes {
		for !holds(n) {
			if time.Now().After(deadline) {
				f.Fatalf("%s: waited a minute until %s; its log:\n%s", n.Name(), what, n.log)
			}
			time.Sleep(100 * time.Millisecond)
		}
	}
}

// replace rewrites files, given as pairs of a file's variable and its new text. It waits for the
// log line that the manual mentions.
func (f *rotatedFleet) replace(pairs ...string) {
	f.Helper()
	changes := func(n *configured) int { return strings.Count(n.log.String(), "credentials changed") }
	before := changes(f.nodes[0])
	for pair := range slices.Chunk(pairs, 2) {
		overwrite(f.T, f.variables[pair[0]], pair[1])
	}
	f.awaitAll(pairs[0]+" is in force", func(n *configured) bool { return changes(n) > before })
}

// startNodes starts three nodes. Two get the engines in their settings, and the third gets them
// from a discovery file.
func (f *rotatedFleet) startNodes() {
	var list string
	for _, name := range rotatedEngines {
		list += fmt.Sprintf("- {id: %s, url: 'https://%s', api_key_file: $key, ca_file: $ca, client_cert_file: $cert, client_key_file: $private}\n",
			name, f.cluster.network.Host(name).IP())
	}
	f.start("backend:\n" + list)
	f.start("backend:\n" + list)
	f.start("discover: ['file:" + simtest.WriteFile(f.T, "backends.yaml", f.expand(list)) + "']")
	time.Sleep(5 * time.Second)
	f.clients.Go(func() { // a conversation's turns come through different nodes
		for i := 0; f.sending.Err() == nil; i++ {
			f.entrance.Store(new(f.nodes[i%len(f.nodes)].ClientURL()))
			time.Sleep(70 * time.Millisecond)
		}
	})
}

// The test follows the three procedures of docs/security.md that rotate the engines' key, their CA
// and the client certificate.
func TestStudyRotationsByTheManualFailNoRequestAndMoveNoConversation(t *testing.T) {
	longtest.SkipUnlessStudies(t)
	inOperatedFleet(t, func(operated *operatedFleet) {
		f := &rotatedFleet{operatedFleet: operated, stops: make(map[string]func()), homes: make(map[string]string)}
		authority := func(name string) *simtest.Authority { return simtest.NewAuthority(f.T, name) }
		oldEngines, newEngines, oldClients, newClients := authority("engines 1"), authority("engines 2"), authority("clients 1"), authority("clients 2")
		cert, private := oldClients.Issue(f.T, "kvca")
		for name, text := range map[string]string{"key": "old-key\n", "ca": oldEngines.PEM, "cert": cert, "private": private} {
			f.variables[name] = simtest.WriteFile(f.T, name, text)
		}
		secrets := engineSecrets{"old-key", oldEngines, []*simtest.Authority{oldClients}}
		for _, name := range rotatedEngines {
			f.startEngine(name, secrets)
		}
		f.startNodes()
		f.keepSending(clientGroup{clients: 12, followUps: 8, prompt: 1500, answer: 3, pause: 2 * time.Second, stream: true})
		time.Sleep(10 * time.Second)

		f.replace("key", "new-key\nold-key\n")
		secrets.key = "new-key"
		f.restartInTurn(secrets)
		f.replace("key", "new-key\n")

		f.replace("ca", oldEngines.PEM+newEngines.PEM)
		secrets.issuer = newEngines
		f.restartInTurn(secrets)
		f.replace("ca", newEngines.PEM)

		secrets.clients = []*simtest.Authority{oldClients, newClients}
		f.restartInTurn(secrets)
		cert, private = newClients.Issue(f.T, "kvca")
		f.replace("cert", cert, "private", private)
		secrets.clients = []*simtest.Authority{newClients}
		f.restartInTurn(secrets)

		f.mu.Lock()
		defer f.mu.Unlock()
		f.Logf("%d answers, %d failures, %d follow-ups at their engine", f.answered.Load(), f.failed.Load(), f.stayed)
		if f.failed.Load() > 0 || f.stayed < 200 {
			f.Error("want no failure, and hundreds of such follow-ups")
		}
		for _, n := range f.nodes {
			f.expectWords(n.log.String(), "!level=ERROR", "!breaker opened", "!key is missing or wrong", "!backend removed")
		}
	})
}
