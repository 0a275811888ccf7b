package main

import (
	"context"
	"fmt"
	"os"
	"path/filepath"
	"regexp"
	"strings"
)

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
