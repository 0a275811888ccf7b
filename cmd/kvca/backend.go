package main

import (
	"bytes"
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"net/url"
	"slices"
	"time"

	"github.com/urfave/cli/v2"

	"kvca/proxy"
	"kvca/proxy/discovery"
	"kvca/proxy/document"
	"kvca/proxy/timing"
)

func backendCommand() *cli.Command {
	return &cli.Command{
		Name:  "backend",
		Usage: "add, remove and drain backends while the gateway runs",
		Description: "Changes apply to all nodes, and are lost when the last node stops. To restart an engine:\n" +
			"kvca backend drain ID --wait, restart it, kvca backend undrain ID.",
		Subcommands: []*cli.Command{
			{
				Name: "add", Usage: "add a backend", ArgsUsage: "[ID=]URL",
				Description: examples("kvca backend add gpu-3=http://10.0.0.13:8000"),
				Flags: append(adminFlags(),
					&cli.Float64Flag{Name: "weight", Usage: "its capacity relative to the others, `X`", DefaultText: "1"},
					&cli.StringSliceFlag{Name: "model", Usage: "`NAME` of a model that it serves, overriding its own list; may be repeated"},
					&cli.StringFlag{Name: "role", Usage: "its `ROLE` in split requests: prefill, decode or both"},
					&cli.StringFlag{Name: "kv-transfer", Usage: "`PROTOCOL` of its KV transfers, nixl or sglang, in place of the detected one"},
					&cli.IntFlag{Name: "bootstrap-port", Usage: "bootstrap `PORT` of an SGLang prefill engine", DefaultText: "8998"},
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
				Flags: append(adminFlags(),
					&cli.BoolFlag{Name: "wait", Usage: "wait until its requests have ended", DisableDefaultText: true},
					&cli.DurationFlag{Name: "timeout", Usage: "time limit for --wait, `DURATION`; the backend stays drained", Value: 10 * time.Minute}),
				Action: drainBackend,
			},
			{
				Name: "undrain", Usage: "resume sending requests to a drained backend", ArgsUsage: "ID", Flags: adminFlags(),
				Description: examples("kvca backend undrain gpu-1"),
				Action: func(c *cli.Context) error {
					return changeBackend(c, http.MethodPost, "/undrain", "gets requests again")
				},
			},
		},
	}
}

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
	body, err := json.Marshal(b)
	if err != nil {
		return fmt.Errorf("backend add: %w", err)
	}
	answer, err := newAdminClient(c).call(c.Context, http.MethodPost, "/backends", bytes.NewReader(body))
	if err != nil {
		return fmt.Errorf("backend add: %w", err)
	}
	return reportChange(c, answer, fmt.Sprintf("%s added: %s", b.ID, b.URL))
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
	_, err := fmt.Fprintln(c.App.Writer, done)
	return err
}

func drainBackend(c *cli.Context) error {
	if err := changeBackend(c, http.MethodPost, "/drain", "gets no new requests"); err != nil || !c.Bool("wait") {
		return err
	}
	id, err := oneArgument(c, "the backend's id")
	if err != nil {
		return err
	}
	ctx, cancel := context.WithTimeout(c.Context, c.Duration("timeout"))
	defer cancel()
	if err := waitUntilIdle(ctx, newAdminClient(c), id); err != nil {
		return fmt.Errorf("backend drain: %w", err)
	}
	if !c.Bool("json") {
		_, err = fmt.Fprintln(c.App.Writer, id, "has no requests any more")
	}
	return err
}

// drainPollInterval is how often a draining backend is polled. It must be idle twice in a row, because a
// peer may send a last request before it learns of the drain.
const drainPollInterval = 500 * time.Millisecond

// waitUntilIdle waits until no node has a request at a drained backend, or ctx ends.
func waitUntilIdle(ctx context.Context, admin adminClient, id string) error {
	left, idle := int64(0), 0
	for range timing.Ticks(ctx, drainPollInterval) {
		s, _, err := fetchStatus(ctx, admin)
		if ctx.Err() != nil {
			break
		} else if err != nil {
			return err
		}
		i := slices.IndexFunc(s.Backends, func(b proxy.BackendStatus) bool { return b.ID == id })
		if i < 0 {
			return fmt.Errorf("%s was removed during the wait", id)
		}
		if left = s.Backends[i].Active; left > 0 || !drainedEverywhere(&s.Backends[i]) {
			idle = 0
		} else if idle++; idle == 2 {
			return nil
		}
	}
	if errors.Is(ctx.Err(), context.DeadlineExceeded) {
		return fmt.Errorf("%s still has %d requests: it stays drained; run the command again to keep waiting, or see kvca status", id, left)
	}
	return ctx.Err()
}

// drainedEverywhere reports whether all peers see the backend as draining.
func drainedEverywhere(b *proxy.BackendStatus) bool {
	for _, health := range b.Peers {
		if health != "draining" {
			return false
		}
	}
	return true
}
