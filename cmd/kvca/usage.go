package main

import (
	"errors"
	"fmt"
	"io"
	"os"
	"slices"
	"strings"
	"time"
	_ "time/tzdata" // for --timezone, which the image has no files for

	"github.com/urfave/cli/v2"

	"kvca/cmd/kvca/usage"
	"kvca/internal/document"
	"kvca/internal/printable"
)

func usageCommand() *cli.Command {
	return &cli.Command{
		Name:      "usage",
		Usage:     "sum the tokens in access logs by tenant, model, key or day",
		ArgsUsage: "FILE...",
		Description: examples(
			"kvca usage --since yesterday --until today gw-*.log*",
			"kvca usage --by month,tenant --price uncached=2,cached=0.2,output=8 --csv gw-*.log*",
			"kvca usage --price llama:uncached=2,output=8 --price bge:uncached=0.1,output=0 gw-*.log*",
		) + "\n\n" +
			"FILE is a node's --access-log, also rotated or gzipped, or - for standard input. Give it the files of all nodes.\n" +
			"A request counts once, also if files overlap. Standard error lists the nodes and days that were read, and warns of gaps.\n" +
			"A count with ~ includes estimates of KVCA, as for a cancelled stream. Rows by key end with the key's note.",
		Flags: []cli.Flag{
			&cli.StringFlag{Name: "by", Value: "tenant,model", Usage: "`COLUMNS` that make a row, out of " + strings.Join(usage.Columns, ", ")},
			&cli.StringFlag{Name: "since", Usage: "count requests that came since `TIME`: yesterday, today, 2030-01, 2030-01-31, 2030-01-31T14:00:00Z or 24h"},
			&cli.StringFlag{Name: "until", Usage: "count requests that came before `TIME`"},
			&cli.StringFlag{Name: "timezone", Value: "UTC", Usage: "`ZONE` of days and months, such as Europe/Berlin or Local"},
			repeatedFlag("price", "add the cost, by `PRICES` for a million tokens: uncached=2,cached=0.2,output=8; repeat it with MODEL: in front for each model that has its own"),
			&cli.BoolFlag{Name: "json", Usage: "print JSON", DisableDefaultText: true},
			&cli.BoolFlag{Name: "csv", Usage: "print CSV", DisableDefaultText: true},
		},
		Action: func(c *cli.Context) error {
			if err := printUsage(c); err != nil {
				return fmt.Errorf("usage: %w", err)
			}
			return nil
		},
	}
}

func printUsage(c *cli.Context) error {
	files, filesErr := usageFiles(c) // first, since it reads the flags after the files
	options, optionsErr := usageOptions(c, time.Now())
	prices, pricesErr := usage.ParsePrices(*c.Generic("price").(*repeatedValues))
	if err := errors.Join(filesErr, optionsErr, pricesErr); err != nil {
		return err
	}
	if c.Bool("json") && c.Bool("csv") {
		return errors.New("want either --json or --csv")
	}
	options.Prices = prices
	report, err := usage.Sum(files, options)
	if err != nil {
		return err
	}
	for _, node := range report.Read {
		fmt.Fprintln(c.App.ErrWriter, "kvca: usage: read", printable.Line(node))
	}
	for _, warning := range report.Warnings {
		fmt.Fprintln(c.App.ErrWriter, "kvca: usage: warning:", printable.Line(warning))
	}
	switch {
	case c.Bool("json"):
		return report.WriteJSON(c.App.Writer)
	case c.Bool("csv"):
		return report.WriteCSV(c.App.Writer)
	}
	return report.WriteTable(c.App.Writer)
}

// usageFiles returns each file of the arguments once, even if patterns overlap.
func usageFiles(c *cli.Context) (files []usage.File, err error) {
	names, err := arguments(c)
	if err == nil && len(names) == 0 {
		err = errors.New("want the files of the nodes' --access-log, as in kvca usage /var/log/kvca/access.log*")
	}
	if err != nil {
		return nil, err
	}
	var seen []os.FileInfo
	for _, name := range names {
		if name == "-" {
			files = append(files, usage.File{Name: "standard input", Open: func() (io.ReadCloser, error) { return io.NopCloser(c.App.Reader), nil }})
			continue
		}
		info, err := os.Stat(name)
		if err != nil {
			return nil, err
		}
		if !slices.ContainsFunc(seen, func(other os.FileInfo) bool { return os.SameFile(info, other) }) {
			seen = append(seen, info)
			files = append(files, usage.File{Name: name, Open: func() (io.ReadCloser, error) { return os.Open(name) }})
		}
	}
	return files, nil
}

func usageOptions(c *cli.Context, now time.Time) (o usage.Options, err error) {
	o.Now = now
	for column := range strings.SplitSeq(c.String("by"), ",") {
		column = strings.TrimSpace(column)
		if !slices.Contains(usage.Columns, column) || slices.Contains(o.By, column) {
			return o, fmt.Errorf("--by %q: want some of %s, each once", c.String("by"), strings.Join(usage.Columns, ","))
		}
		o.By = append(o.By, column)
	}
	if o.Zone, err = time.LoadLocation(c.String("timezone")); err != nil {
		return o, fmt.Errorf("--timezone %q: want a name such as UTC, Local or Europe/Berlin", c.String("timezone"))
	}
	if o.Since, err = parseMoment(c.String("since"), now.In(o.Zone)); err != nil {
		return o, fmt.Errorf("--since %w", err)
	}
	if o.Until, err = parseMoment(c.String("until"), now.In(o.Zone)); err != nil {
		return o, fmt.Errorf("--until %w", err)
	}
	if !o.Until.IsZero() && !o.Since.Before(o.Until) {
		return o, errors.New("--until is not after --since: want the beginning of the first day or month that is not to count")
	}
	return o, nil
}

// parseMoment reads a time in the zone of now. A day or a month stands for its beginning, and ""
// for the zero time.
func parseMoment(text string, now time.Time) (time.Time, error) {
	today := time.Date(now.Year(), now.Month(), now.Day(), 0, 0, 0, 0, now.Location())
	switch text {
	case "":
		return time.Time{}, nil
	case "today":
		return today, nil
	case "yesterday":
		return today.AddDate(0, 0, -1), nil
	}
	for _, layout := range []string{"2006-01", time.DateOnly, "2006-01-02 15:04", time.DateTime, "2006-01-02T15:04", "2006-01-02T15:04:05", time.RFC3339} {
		if t, err := time.ParseInLocation(layout, text, now.Location()); err == nil {
			return t, nil
		}
	}
	if ago, err := document.Duration(text); err == nil && ago >= 0 {
		return now.Add(-ago), nil
	}
	return time.Time{}, fmt.Errorf("%q: want yesterday, today, 2030-01, 2030-01-31, 2030-01-31T14:00:00Z, or how long ago, such as 24h", text)
}
