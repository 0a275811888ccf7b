package main

import (
	"bytes"
	"context"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"net/http"
	"net/http/httptest"
	"os"
	"os/exec"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
	"time"

	"kvca/bench/lab/testbed"
	"kvca/internal/timing"
)

const (
	// requestLimit bounds a node's start, and each request to it.
	requestLimit = 30 * time.Second
	// maxAnswerBytes bounds what is read of an answer. The longest is a scrape.
	maxAnswerBytes = 4 << 20
)

// node is a running program on loopback. Its one backend answers 200 to everything, so a 404 or 405
// is always the gateway's own.
type node struct {
	clientURL string
	adminURL  string
	// stop kills the process and waits for it.
	stop func()
}

// startNode returns a node that is ready, or an error with the node's log.
func startNode(ctx context.Context, program string) (*node, error) {
	backend := httptest.NewServer(http.HandlerFunc(func(w http.ResponseWriter, _ *http.Request) {
		w.Header().Set("Content-Type", "application/json")
		_, _ = io.WriteString(w, `{"data":[{"id":"m"}]}`)
	}))
	places, err := testbed.LocalPlaces(1)
	if err != nil {
		backend.Close()
		return nil, err
	}
	p := places[0]
	var log bytes.Buffer
	cmd := programCommand(ctx, program, "serve", "--listen", p.Client, "--admin", p.Admin,
		"--gossip", p.Gossip, "--link", p.Link, "--backend", "b="+backend.URL)
	cmd.Stderr = &log
	if err := cmd.Start(); err != nil {
		backend.Close()
		return nil, fmt.Errorf("start %s: %w", program, err)
	}
	n := &node{clientURL: "http://" + p.Client, adminURL: "http://" + p.Admin}
	n.stop = func() {
		_ = cmd.Process.Kill() // it may have exited
		_ = cmd.Wait()         // reports the kill
		backend.Close()
	}
	if !n.awaitReady(ctx) {
		n.stop()
		return nil, fmt.Errorf("%s is not ready after %v; its log:\n%s", program, requestLimit, &log)
	}
	return n, nil
}

// awaitReady reports whether /readyz answers 200 within requestLimit.
func (n *node) awaitReady(ctx context.Context) bool {
	ctx, cancel := context.WithTimeout(ctx, requestLimit)
	defer cancel()
	for ctx.Err() == nil {
		status, _, err := send(ctx, http.MethodGet, n.adminURL+"/readyz", "")
		if err == nil && status == http.StatusOK {
			return true
		}
		timing.Sleep(ctx, 50*time.Millisecond)
	}
	return false
}

// send returns the answer to a request with a JSON body, which may be empty.
func send(ctx context.Context, method, url, body string) (status int, answer string, err error) {
	ctx, cancel := context.WithTimeout(ctx, requestLimit)
	defer cancel()
	request, err := http.NewRequestWithContext(ctx, method, url, strings.NewReader(body))
	if err != nil {
		return 0, "", err
	}
	request.Header.Set("Content-Type", "application/json")
	response, err := http.DefaultTransport.RoundTrip(request) // follows no redirect
	if err != nil {
		return 0, "", fmt.Errorf("%s %s: %w", method, url, err)
	}
	defer response.Body.Close()
	text, err := io.ReadAll(io.LimitReader(response.Body, maxAnswerBytes))
	return response.StatusCode, string(text), err
}

var (
	commandSection = regexp.MustCompile(`(?m)^COMMANDS:\n((?:   .*\n)+)`)
	commandName    = regexp.MustCompile(`(?m)^   ([\w-]+)`)
	// flagLine matches the spellings of a flag, such as "--output FILE, -o FILE", and its help text.
	flagLine = regexp.MustCompile(`(?m)^   (--?\w.*?)(?:  +|\t)(.*)$`)
	// wrapped matches the break in a flag's help text.
	wrapped  = regexp.MustCompile(`\n {4,}`)
	variable = regexp.MustCompile(`\$([A-Z][A-Z0-9_]*)[,\]]`)
)

// commandLine is what a program's --help pages offer.
type commandLine struct {
	commands  names
	flags     names // with their command, and with VALUE if they take one
	variables names // with their command and flag
}

// read adds the help page of a command, and the pages of its subcommands.
func (c commandLine) read(ctx context.Context, program string, command []string) error {
	page, err := programCommand(ctx, program, slices.Concat(command, []string{"--help"})...).Output()
	if err != nil {
		return fmt.Errorf("run %s %v --help: %w", program, command, err)
	}
	for _, subcommand := range c.parse(command, string(page)) {
		if err := c.read(ctx, program, slices.Concat(command, []string{subcommand})); err != nil {
			return err
		}
	}
	return nil
}

// parse adds one help page, and returns the subcommands that it lists, other than help.
func (c commandLine) parse(command []string, page string) (subcommands []string) {
	prefix := strings.Join(slices.Concat([]string{"kvca"}, command), " ")
	c.commands[prefix] = true
	for _, line := range flagLine.FindAllStringSubmatch(wrapped.ReplaceAllString(page, " "), -1) {
		for spelling := range strings.SplitSeq(line[1], ", ") {
			name, _, takesValue := strings.Cut(spelling, " ")
			if takesValue {
				name += " VALUE"
			}
			c.flags[prefix+" "+name] = true
			for _, v := range variable.FindAllStringSubmatch(line[2], -1) {
				c.variables[v[1]+" for "+prefix+" "+name] = true
			}
		}
	}
	for _, name := range commandName.FindAllStringSubmatch(commandSection.FindString(page), -1) {
		if name[1] != "help" {
			subcommands = append(subcommands, name[1])
		}
	}
	return subcommands
}

// programCommand returns a command that the caller's KVCA_* and OTEL_* variables do not configure.
func programCommand(ctx context.Context, program string, args ...string) *exec.Cmd {
	cmd := exec.CommandContext(ctx, program, args...)
	cmd.Env = slices.DeleteFunc(os.Environ(), func(v string) bool {
		return strings.HasPrefix(v, "KVCA_") || strings.HasPrefix(v, "OTEL_")
	})
	return cmd
}

var (
	typeLine  = regexp.MustCompile(`(?m)^# TYPE (kvca_\w+ \w+)$`)
	metricRow = regexp.MustCompile("(?m)^\\| `(kvca_\\w+)` \\|([^|]*)\\|")
)

// scrapeMetrics returns the name and type of each metric that has a series on a running node.
func scrapeMetrics(ctx context.Context, adminURL string) (names, error) {
	_, page, err := send(ctx, "GET", adminURL+"/metrics", "")
	metrics := names{}
	for _, line := range typeLine.FindAllStringSubmatch(page, -1) {
		metrics[line[1]] = true
	}
	return metrics, err
}

// declaredMetrics returns each metric, and each of its labels as name{label}. A scrape lacks metrics
// without a series, so these come from the table that TestManualListsMetrics generates from the
// registry of a node with all features, and holds current.
func declaredMetrics(tree string) (names, error) {
	page, err := os.ReadFile(filepath.Join(tree, "docs", "metrics.md"))
	if err != nil {
		return nil, fmt.Errorf("read the table of metrics: %w", err)
	}
	metrics := names{}
	for _, row := range metricRow.FindAllStringSubmatch(string(page), -1) {
		metrics[row[1]] = true
		for label := range strings.FieldsSeq(strings.ReplaceAll(row[2], ",", " ")) {
			metrics[row[1]+"{"+label+"}"] = true
		}
	}
	return metrics, nil
}

var (
	// pathLiteral matches a Go string that is a path or a ServeMux pattern.
	pathLiteral = regexp.MustCompile(`"(?:[A-Z]+ )?(/[\w/.{}$-]*)"`)
	wildcard    = regexp.MustCompile(`\{[\w.]+\}`)
)

// findPaths returns every path that the product's source names, with x for each wildcard and below
// each prefix. Most are routes; a running node tells which.
func findPaths(tree string) ([]string, error) {
	paths := names{}
	addFile := func(file string, _ fs.DirEntry, err error) error {
		if err != nil || !strings.HasSuffix(file, ".go") || strings.HasSuffix(file, "_test.go") {
			return err
		}
		source, err := os.ReadFile(file)
		for _, literal := range pathLiteral.FindAllStringSubmatch(string(source), -1) {
			path := wildcard.ReplaceAllString(strings.TrimSuffix(literal[1], "{$}"), "x")
			paths[path] = true
			if strings.HasSuffix(path, "/") {
				paths[path+"x"] = true
			}
		}
		return err
	}
	for _, folder := range []string{"cmd", "proxy"} {
		if err := filepath.WalkDir(filepath.Join(tree, folder), addFile); err != nil {
			return nil, fmt.Errorf("find paths: %w", err)
		}
	}
	return slices.Sorted(maps.Keys(paths)), nil
}

// probeRoutes returns each "METHOD path" that the API at url serves.
func probeRoutes(ctx context.Context, url string, paths []string) (names, error) {
	routes := names{}
	for _, path := range paths {
		for _, method := range []string{http.MethodGet, http.MethodHead, http.MethodPost, http.MethodPut, http.MethodPatch, http.MethodDelete} {
			body := ""
			if method == http.MethodPost {
				body = `{"model":"m","prompt":"hello"}`
			}
			status, answer, err := send(ctx, method, url+path, body)
			if err != nil {
				return nil, err
			}
			if isServed(status, answer) {
				routes[method+" "+path] = true
			}
		}
	}
	return routes, nil
}

// isServed reports whether an answer came from a route. A route may answer 404 for a thing that does
// not exist; its error code then ends in _not_found.
func isServed(status int, answer string) bool {
	switch status {
	case http.StatusNotFound:
		return strings.Contains(answer, `_not_found"`)
	case http.StatusMethodNotAllowed:
		return false
	}
	return status/100 != 3 // ServeMux redirects to a clean path, served or not
}
