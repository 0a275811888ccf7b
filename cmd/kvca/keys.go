package main

import (
	"cmp"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"strconv"
	"time"

	"github.com/urfave/cli/v2"

	"kvca/cmd/kvca/node"
	"kvca/cmd/kvca/statusview"
)

// keyListCommand is both kvca key list and kvca keys. path is how it is typed.
func keyListCommand(name, path string) *cli.Command {
	return &cli.Command{
		Name:  name,
		Usage: "list the cluster's API keys, and when each was last used on any node",
		Description: examples("kvca "+path, "kvca "+path+" --tenant acme") + "\n\n" +
			"KEY is the key's fingerprint, as in kvca requests, kvca usage and the access log. LINE is its line in the node's\n" +
			"keys file, if it is in that file. The read-only admin token is not enough.",
		Flags: append(adminFlags(),
			&cli.StringFlag{Name: "tenant", Usage: "only this tenant `NAME`"},
			&cli.BoolFlag{Name: "revoked", Usage: "list the revoked keys instead"},
		),
		Action: withoutArguments(listKeys),
	}
}

func listKeys(c *cli.Context) error {
	query := url.Values{"tenant": {c.String("tenant")}, "revoked": {strconv.FormatBool(c.Bool("revoked"))}}
	answer, err := newAdminClient(c).call(c.Context, http.MethodGet, "/keys?"+query.Encode(), nil)
	if err != nil {
		return fmt.Errorf("keys: %w", err)
	}
	var list node.KeyList
	if err := readAnswer(answer, &list); err != nil {
		return fmt.Errorf("keys: %w", err)
	}
	for _, name := range list.MissingNodes {
		fmt.Fprintf(c.App.ErrWriter, "%s has restarted or does not respond, so a key may have been used there later.\n", name)
	}
	if c.Bool("json") {
		return writeRaw(c.App.Writer, answer)
	}
	return writeKeyList(c.App.Writer, &list)
}

var keyColumns = []statusview.ListColumn[node.UsedKey]{
	{Title: "TENANT", Cell: func(k *node.UsedKey) string { return k.Tenant }},
	{Title: "KEY", Cell: func(k *node.UsedKey) string { return k.Fingerprint }},
	{Title: "LINE", Cell: func(k *node.UsedKey) string {
		if k.Line == 0 {
			return ""
		}
		return strconv.Itoa(k.Line)
	}},
	{Title: "NOTE", Cell: func(k *node.UsedKey) string { return k.Note }},
	{Title: "EXPIRES", Cell: func(k *node.UsedKey) string { return timeText(k.Expires) }},
	{Title: "LAST USED", Cell: func(k *node.UsedKey) string { return cmp.Or(timeText(k.LastUsed), "not seen") }},
}

func writeKeyList(w io.Writer, list *node.KeyList) error {
	if len(list.Keys) == 0 {
		_, err := fmt.Fprintln(w, "The node has no such API keys.")
		return err
	}
	if err := statusview.WriteList(w, list.Keys, keyColumns, 0); err != nil {
		return err
	}
	_, err := fmt.Fprintf(w, "\nKey usage is complete since %s, when the newest node started. For earlier usage, run kvca usage --by tenant,key,day on the access logs.\n",
		timeText(list.KnownSince))
	return err
}

// timeText is "" for the zero time.
func timeText(t time.Time) string {
	if t.IsZero() {
		return ""
	}
	return t.Local().Format(timeWithZone)
}
