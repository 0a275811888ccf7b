package main

import (
	"context"
	"fmt"
	"io/fs"
	"maps"
	"net/http"
	"os"
	"path/filepath"
	"regexp"
	"slices"
	"strings"
)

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
