package main

import (
	"encoding/json"
	"fmt"
	"io"
	"strings"

	"github.com/urfave/cli/v2"

	"kvca/cmd/kvca/node/config"
	"kvca/internal/printable"
	"kvca/state/cbr"
	"kvca/state/chain"
)

func chainCommand() *cli.Command {
	return &cli.Command{
		Name:        "chain",
		Usage:       "print the block hashes of the request on standard input",
		Description: examples("kvca chain < request.json"),
		Flags: []cli.Flag{
			&cli.StringFlag{Name: "endpoint", Value: cbr.Chat.String(), Usage: "`PATH` that the request is for"},
			&cli.IntFlag{Name: "block-size", Value: 512, Usage: "size of a block in `BYTES`, a multiple of 8"},
			&cli.StringFlag{Name: "hash-key", Usage: "secret key of the hashes, `HEX32`: 32 hex digits", DefaultText: "derived from the default cluster name"},
			&cli.StringFlag{Name: "cbr-order", Usage: "what the model's template prints first, `ORDER`: " + strings.Join(cbr.OrderNames, " or "), DefaultText: "by the model's name"},
		},
		Action: func(c *cli.Context) error {
			body, err := readInput(c.App.Reader)
			if err != nil {
				return err
			}
			report, err := chainOf(&chainOptions{
				path: c.String("endpoint"), blockSize: c.Int("block-size"), hexKey: c.String("hash-key"), order: c.String("cbr-order"),
			}, body)
			if err != nil {
				return fmt.Errorf("chain: %w", err)
			}
			return json.NewEncoder(printable.Writer{Out: c.App.Writer}).Encode(report)
		},
	}
}

// maxInput bounds a request that is read from a file or standard input.
const maxInput = cbr.MaxBody

// chainReport is the output of `kvca chain`. Scripts rely on its field names. The chain is the
// blocks' hashes, each of which also covers all blocks before it. The phase is bootstrap for a
// conversation's first request, and follow-up for a later one.
type chainReport struct {
	Endpoint  string   `json:"endpoint"`
	Phase     string   `json:"phase"`
	CBRBytes  int64    `json:"cbr_bytes"`
	BlockSize int      `json:"block_size"`
	Blocks    int      `json:"blocks"`
	Hashes    []string `json:"hashes"`
}

// chainOptions are the flags of kvca chain, as they are given.
type chainOptions struct {
	path      string
	blockSize int
	hexKey    string
	order     string
}

func chainOf(o *chainOptions, body []byte) (*chainReport, error) {
	endpoint := cbr.EndpointOf(o.path)
	if endpoint == cbr.Other {
		return nil, fmt.Errorf("--endpoint: %q has no chain: want one of %v, %v, %v, %v", o.path, cbr.Chat, cbr.Completions, cbr.Messages, cbr.Responses)
	}
	if err := chain.CheckBlockSize(o.blockSize); err != nil {
		return nil, fmt.Errorf("--block-size: %w", err)
	}
	order, ok := cbr.ParseOrder(o.order)
	if !ok && o.order != "" {
		return nil, fmt.Errorf("--cbr-order: %q: want one of %s", o.order, strings.Join(cbr.OrderNames, ", "))
	}
	rules, err := cbr.Compile(cbr.Options{Order: order})
	if err != nil {
		return nil, err
	}
	key := chain.DeriveKey(chain.DefaultClusterName)
	if o.hexKey != "" {
		if key, err = chain.ParseKey(o.hexKey); err != nil {
			return nil, fmt.Errorf("--hash-key: %w", err)
		}
	}
	var h chain.Hasher
	h.Reset(key, o.blockSize)
	request, err := cbr.New().Encode(endpoint, body, func(model string) (string, *cbr.Rules, error) { return model, rules, nil }, &h)
	if err != nil {
		return nil, err
	}
	return newChainReport(&request, o.blockSize, h.Hashes()), nil
}

// newChainReport reports the phase as the router does: without a complete block it is always
// bootstrap.
func newChainReport(r *cbr.Request, blockSize int, hashes []uint64) *chainReport {
	report := &chainReport{
		Endpoint: r.Endpoint.String(), Phase: r.Phase.String(), CBRBytes: r.Bytes,
		BlockSize: blockSize, Blocks: len(hashes), Hashes: make([]string, len(hashes)),
	}
	for i, hash := range hashes {
		report.Hashes[i] = fmt.Sprintf("%016x", hash)
	}
	if len(hashes) == 0 {
		report.Phase = cbr.Bootstrap.String()
	}
	return report
}

// readInput reads a request, bounded.
func readInput(r io.Reader) ([]byte, error) {
	body, err := io.ReadAll(io.LimitReader(r, maxInput+1))
	switch {
	case err != nil:
		return nil, fmt.Errorf("read the request: %w", err)
	case len(body) > maxInput:
		return nil, fmt.Errorf("read the request: it is longer than %s", config.FormatSize(maxInput))
	}
	return body, nil
}
