package main

import (
	"bytes"
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"net/url"
	"slices"
	"strings"
	"time"

	"github.com/urfave/cli/v2"

	"kvca/cmd/kvca/statusview"
	"kvca/internal/document"
	"kvca/internal/printable"
	"kvca/internal/timing"
	"kvca/proxy/backend/discovery"
	"kvca/proxy/status/clusterstatus"
)

func backendCommand() *cli.Command {
	return &cli.Command{
		Name:  "backend",
		Usage: "list, add, remove and drain backends while the gateway runs",
		Description: examples("kvca backend list", "kvca backend drain gpu-1 --wait") + "\n\n" +
			"Changes apply to all nodes. Drains are saved, but additions and removals are lost when the last node stops.\n" +
			"To restart an engine: kvca backend drain ID --wait, restart it, kvca backend undrain ID --wait.",
		Subcommands: []*cli.Command{
			{
				Name: "list", Usage: "list the backends with their health, addresses and models", Flags: adminFlags(),
				Description: examples("kvca backend list"),
				Action:      listBackends,
			},
			{
				Name: "add", Usage: "add a backend", ArgsUsage: "[ID=]URL",
				Description: examples("kvca backend add gpu-3=http://10.0.0.13:8000 --wait"),
				Flags: append(slices.Concat(adminFlags(), waitFlags("it serves on all nodes", loadTimeout, "added")),
					&cli.Float64Flag{Name: "weight", Usage: "its capacity relative to the others, `X`", DefaultText: "1"},
					&cli.IntFlag{Name: "slots", Usage: "how many requests it runs at once, `N`", DefaultText: "what the engine reports"},
					&cli.IntFlag{Name: "cache-tokens", Usage: "size of its KV cache in tokens, `N`", DefaultText: "what the engine reports"},
					&cli.StringSliceFlag{Name: "model", Usage: "`NAME` of a model that it serves, overriding its own list; may be repeated"},
					&cli.StringFlag{Name: "kind", Usage: "its `KIND`: engine, or provider for a hosted API outside your network", DefaultText: "engine"},
					&cli.StringFlag{Name: "role", Usage: "its `ROLE` in disaggregated prefill: prefill, decode or both"},
					&cli.StringFlag{Name: "kv-transfer", Usage: "`PROTOCOL` of its KV transfers, nixl, mooncake or sglang, in place of the detected one"},
					&cli.IntFlag{Name: "bootstrap-port", Usage: "bootstrap `PORT` of an SGLang prefill engine", DefaultText: "8998"},
					&cli.StringFlag{Name: "group", Usage: "`NAME` of its group, for --group-share"},
					&cli.StringFlag{Name: "lockstep", Usage: "`NAME` shared by data-parallel ranks that run their steps together, or host"},
					&cli.StringFlag{Name: "zone", Usage: "`NAME` of its zone"},
					&cli.StringFlag{Name: "events", Usage: "`ENDPOINT` of its KV cache events, or auto"}),
				Action: addBackendByAdmin,
			},
			{
				Name: "remove", Usage: "remove a backend; its requests in flight continue", ArgsUsage: "ID", Flags: adminFlags(),
				Description: examples("kvca backend remove gpu-3"),
				Action:      func(c *cli.Context) error { return changeBackend(c, http.MethodDelete, "", "removed") },
			},
			{
				Name: "drain", Usage: "stop sending new requests to a backend", ArgsUsage: "ID",
				Description: examples("kvca backend drain gpu-1 --wait"),
				Flags:       append(adminFlags(), waitFlags("its requests have ended", 10*time.Minute, "drained")...),
				Action:      drainBackend,
			},
			{
				Name: "undrain", Usage: "resume sending requests to a drained backend", ArgsUsage: "ID",
				Description: examples("kvca backend undrain gpu-1 --wait"),
				Flags:       append(adminFlags(), waitFlags("it serves on all nodes", loadTimeout, "undrained")...),
				Action:      undrainBackend,
			},
		},
	}
}

// loadTimeout is how long --wait gives an engine to load its model.
const loadTimeout = 30 * time.Minute

// oneArgument returns a command's only argument. Flags may follow it.
func oneArgument(c *cli.Context, want string) (string, error) {
	args, err := arguments(c)
	if err == nil && len(args) != 1 {
		err = fmt.Errorf("%s: want one argument, %s (see %s --help)", c.Command.HelpName, want, c.Command.HelpName)
	}
	if err != nil {
		return "", err
	}
	return args[0], nil
}

func listBackends(c *cli.Context) error {
	raw, err := newAdminClient(c).call(c.Context, http.MethodGet, "/backends", nil)
	if err != nil {
		return fmt.Errorf("backend list: %w", err)
	}
	if c.Bool("json") {
		return writeRaw(c.App.Writer, raw)
	}
	var s clusterstatus.Status // the response has its field "backends"
	if err := readAnswer(raw, &s); err != nil {
		return fmt.Errorf("backend list: %w", err)
	}
	return statusview.WriteBackends(c.App.Writer, &s, outputWidth(c.App.Writer))
}

func addBackendByAdmin(c *cli.Context) error {
	given, err := oneArgument(c, "[ID=]URL such as gpu-3=http://10.0.0.13:8000")
	if err != nil {
		return err
	}
	b, _, faults := discovery.ReadBackend(document.Value{Kind: document.Scalar, Text: given})
	if len(faults) > 0 {
		return fmt.Errorf("backend add: %s: %s", faults[0].Key, faults[0].Text)
	}
	b.Weight, b.Models, b.Zone, b.Events = c.Float64("weight"), c.StringSlice("model"), c.String("zone"), c.String("events")
	b.Role, b.KVTransfer, b.BootstrapPort = c.String("role"), c.String("kv-transfer"), c.Int("bootstrap-port")
	b.Kind = c.String("kind")
	b.Slots = c.Int("slots")
	b.CacheTokens = c.Int("cache-tokens")
	b.Group = c.String("group")
	b.Lockstep = c.String("lockstep")
	body, err := json.Marshal(b)
	if err != nil {
		return fmt.Errorf("backend add: %w", err)
	}
	answer, err := newAdminClient(c).call(c.Context, http.MethodPost, "/backends", bytes.NewReader(body))
	if err != nil {
		return fmt.Errorf("backend add: %w", err)
	}
	if err := reportChange(c, answer, fmt.Sprintf("%s added: %s", b.ID, b.URL)); err != nil {
		return err
	}
	return reportService(c, b.ID, notServingEverywhere, "gets requests")
}

// changeBackend sends one admin request about the backend that the argument names.
func changeBackend(c *cli.Context, method, action, done string) error {
	id, err := oneArgument(c, "the backend's id")
	if err != nil {
		return err
	}
	answer, err := newAdminClient(c).call(c.Context, method, "/backends/"+url.PathEscape(id)+action, nil)
	if err != nil {
		return fmt.Errorf("backend %s: %w", c.Command.Name, err)
	}
	return reportChange(c, answer, id+" "+done)
}

func reportChange(c *cli.Context, answer []byte, done string) error {
	if c.Bool("json") {
		return writeRaw(c.App.Writer, answer)
	}
	return say(c, done)
}

// say prints a line for people, unless the node's JSON is asked for.
func say(c *cli.Context, words ...any) (err error) {
	if !c.Bool("json") {
		_, err = fmt.Fprintln(c.App.Writer, words...)
	}
	return err
}

func drainBackend(c *cli.Context) error {
	id, err := oneArgument(c, "the backend's id")
	if err != nil {
		return err
	}
	// Without the status, the drain still counts.
	before, _, statusErr := fetchStatus(c.Context, newAdminClient(c))
	if err := changeBackend(c, http.MethodPost, "/drain", "gets no new requests"); err != nil {
		return err
	}
	if statusErr == nil {
		warnOfLastBackend(c, before, id)
	}
	if !c.Bool("wait") {
		return nil
	}
	if err := awaitBackend(c, id, notIdle, "it stays drained; run the command again to keep waiting"); err != nil {
		return err
	}
	return say(c, id, "has no requests any more")
}

func warnOfLastBackend(c *cli.Context, s *clusterstatus.Status, id string) {
	if models := modelsLeftWithout(s, id); models != "" {
		fmt.Fprintf(c.App.ErrWriter, "warning: %s was the last healthy backend of %s: requests for that model go to its fallback model, or fail, until a backend is back in service; kvca backend undrain %[1]s undoes the drain\n", id, models)
	}
}

func undrainBackend(c *cli.Context) error {
	id, err := oneArgument(c, "the backend's id")
	if err != nil {
		return err
	}
	if err := changeBackend(c, http.MethodPost, "/undrain", "is no longer drained"); err != nil {
		return err
	}
	return reportService(c, id, notServing, "gets requests again")
}

// reportService says whether a backend serves. With --wait it waits for that, and fails if the time
// runs out.
func reportService(c *cli.Context, id string, find obstacle, serves string) error {
	if c.Bool("wait") {
		if err := awaitBackend(c, id, find, "it will get requests as soon as it is healthy; read the engine's log"); err != nil {
			return err
		}
		return say(c, id, serves)
	}
	s, _, err := fetchStatus(c.Context, newAdminClient(c))
	if err != nil || backendNamed(s, id) == nil {
		return nil // the change was made, and nothing more is known
	}
	if found := notServingHere(backendNamed(s, id)); found != "" {
		return say(c, id, found+", so it gets no requests yet: --wait waits until it does")
	}
	return say(c, id, serves)
}

// backendPollInterval is how often a command checks the backend that it waits for.
const backendPollInterval = 500 * time.Millisecond

// obstacle says what keeps a backend from the state that a command waits for, "" for nothing.
type obstacle func(s *clusterstatus.Status, b *clusterstatus.BackendStatus) string

func waitFlags(until string, limit time.Duration, afterwards string) []cli.Flag {
	return []cli.Flag{
		&cli.BoolFlag{Name: "wait", Usage: "wait until " + until, DisableDefaultText: true},
		&cli.DurationFlag{Name: "timeout", Usage: "time limit for --wait, `DURATION`; the backend stays " + afterwards, Value: limit},
	}
}

// awaitBackend waits until a backend is free of the obstacle twice in a row, since a peer's last
// request or its own health check may be in progress. afterwards says what applies if --timeout
// runs out.
func awaitBackend(c *cli.Context, id string, find obstacle, afterwards string) error {
	ctx, cancel := context.WithTimeout(c.Context, c.Duration("timeout"))
	defer cancel()
	last, free := "has not been seen yet", 0
	for range timing.Ticks(ctx, backendPollInterval) {
		s, _, err := fetchStatus(ctx, newAdminClient(c))
		if ctx.Err() != nil {
			break
		}
		if err != nil {
			return fmt.Errorf("backend %s: %w", c.Command.Name, err)
		}
		b := backendNamed(s, id)
		if b == nil {
			return fmt.Errorf("backend %s: %s was removed during the wait", c.Command.Name, id)
		}
		free++
		if found := find(s, b); found != "" {
			last, free = found, 0
		}
		if free == 2 {
			return nil
		}
	}
	if errors.Is(ctx.Err(), context.DeadlineExceeded) {
		return fmt.Errorf("backend %s: %s %s: %s, or see kvca status", c.Command.Name, id, last, afterwards)
	}
	return fmt.Errorf("backend %s: %w", c.Command.Name, ctx.Err())
}

func backendNamed(s *clusterstatus.Status, id string) *clusterstatus.BackendStatus {
	if i := slices.IndexFunc(s.Backends, func(b clusterstatus.BackendStatus) bool { return b.ID == id }); i >= 0 {
		return &s.Backends[i]
	}
	return nil
}

// notIdle is the obstacle to stopping a drained engine.
func notIdle(_ *clusterstatus.Status, b *clusterstatus.BackendStatus) string {
	if b.Active > 0 {
		return fmt.Sprintf("still has %d requests", b.Active)
	}
	return peerThatDiffers(b, "draining")
}

// notServingHere is the obstacle to requests of the node that was asked.
func notServingHere(b *clusterstatus.BackendStatus) string {
	switch {
	case b.Health != "healthy" && b.Reason != "":
		return fmt.Sprintf("is %s (%s)", printable.Line(b.Health), printable.Line(b.Reason))
	case b.Health != "healthy":
		return "is " + printable.Line(b.Health)
	case len(b.Models) == 0:
		return "lists no models"
	}
	return ""
}

// notServing is the obstacle to requests of all nodes that have the backend.
func notServing(_ *clusterstatus.Status, b *clusterstatus.BackendStatus) string {
	return cmp.Or(notServingHere(b), peerThatDiffers(b, "healthy"))
}

// notServingEverywhere is notServing for a backend that every node is to get.
func notServingEverywhere(s *clusterstatus.Status, b *clusterstatus.BackendStatus) string {
	for _, m := range s.Members {
		if m.Name != s.Node && m.State == "alive" && b.Peers[m.Name] == "" {
			return "is not known to the node " + printable.Line(m.Name)
		}
	}
	return notServing(s, b)
}

func peerThatDiffers(b *clusterstatus.BackendStatus, health string) string {
	for _, node := range slices.Sorted(maps.Keys(b.Peers)) {
		if b.Peers[node] != health {
			return fmt.Sprintf("is %s for the node %s", printable.Line(b.Peers[node]), printable.Line(node))
		}
	}
	return ""
}

// modelsLeftWithout lists the models for which a healthy backend is the last one in its role, ""
// for none.
func modelsLeftWithout(s *clusterstatus.Status, id string) string {
	b := backendNamed(s, id)
	if b == nil || b.Health != "healthy" {
		return ""
	}
	alone := slices.DeleteFunc(slices.Clone(b.Models), func(model string) bool {
		return slices.ContainsFunc(s.Backends, func(other clusterstatus.BackendStatus) bool {
			replaces := other.Role == b.Role || other.Role == "both"
			return other.ID != id && other.Health == "healthy" && replaces && slices.Contains(other.Models, model)
		})
	})
	return printable.Line(strings.Join(alone, ", "))
}
