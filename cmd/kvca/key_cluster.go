package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"regexp"
	"strings"

	"github.com/urfave/cli/v2"

	"kvca/cmd/kvca/node"
	"kvca/internal/document"
	"kvca/proxy/tenant"
)

func keyCreateCommand() *cli.Command {
	return &cli.Command{
		Name:  "create",
		Usage: "create an API key on all nodes",
		Description: examples("kvca key create --tenant chat --note alice > alice.key", "kvca key create --tenant chat --expires 2027-06-30") + "\n\n" +
			"Prints the key, which is shown only once. The nodes get only its hash. The tenant must be in the keys file of some node,\n" +
			"and at least one node needs --state-dir.",
		Flags: append(adminFlags(),
			&cli.StringFlag{Name: "tenant", Usage: "`NAME` of the key's tenant"},
			&cli.StringFlag{Name: "note", Usage: "`TEXT` to store with the key, such as its holder"},
			&cli.StringFlag{Name: "expires", Usage: "last `DAY` on which the key works, such as 2027-06-30, or a time such as 2027-06-30T18:00:00Z", DefaultText: "never"},
		),
		Action: func(c *cli.Context) error {
			if err := createKey(c); err != nil {
				return fmt.Errorf("key create: %w", err)
			}
			return nil
		},
	}
}

func createKey(c *cli.Context) error {
	if c.String("tenant") == "" {
		return errors.New("want --tenant NAME")
	}
	plain, hash := tenant.NewKey()
	body, _ := json.Marshal(node.KeyRequest{Tenant: c.String("tenant"), Hash: hash, Note: c.String("note"), Expires: c.String("expires")}) // texts: can't fail
	change, err := changeKey(c, http.MethodPost, "/keys", bytes.NewReader(body))
	if err != nil {
		return err
	}
	change.Key = plain
	if c.Bool("json") {
		return json.NewEncoder(c.App.Writer).Encode(change)
	}
	io.WriteString(c.App.ErrWriter, describeKeyChange("Created", "The key does not work there", &change))
	_, err = fmt.Fprintln(c.App.Writer, plain)
	return err
}

func keyRevokeCommand() *cli.Command {
	return &cli.Command{
		Name:      "revoke",
		Usage:     "revoke an API key on all nodes",
		ArgsUsage: "[FINGERPRINT | KEY]",
		Description: examples("kvca key revoke 5d41402a", "kvca key revoke < leaked.key") + "\n\n" +
			"Takes a fingerprint from kvca key list, a hash, or the key itself, which may be on standard input. It also revokes a key that\n" +
			"is in a keys file. The name anonymous stands for access without a key.\n" +
			"Repeat the command to see whether further nodes have confirmed it.",
		Flags: adminFlags(),
		Action: func(c *cli.Context) error {
			if err := changeNamedKey(c, http.MethodDelete, "", "Revoked", "The key may still work there"); err != nil {
				return fmt.Errorf("key revoke: %w", err)
			}
			return nil
		},
	}
}

func keyRestoreCommand() *cli.Command {
	return &cli.Command{
		Name:        "restore",
		Usage:       "make a revoked API key work again on all nodes",
		ArgsUsage:   "[FINGERPRINT | KEY]",
		Description: examples("kvca key restore 5d41402a") + "\n\nTakes the same arguments as kvca key revoke.",
		Flags:       adminFlags(),
		Action: func(c *cli.Context) error {
			if err := changeNamedKey(c, http.MethodPost, "/restore", "Restored", "The key does not work there"); err != nil {
				return fmt.Errorf("key restore: %w", err)
			}
			return nil
		},
	}
}

var fingerprintOrHash = regexp.MustCompile(`^(?i:[0-9a-f]{8}|sha256:[0-9a-f]{64}|anonymous)$`)

// namedKey returns the fingerprint or the hash of the key that the argument or standard input names. No error shows the key.
func namedKey(c *cli.Context) (string, error) {
	names, err := arguments(c)
	if err == nil && len(names) == 0 {
		var text []byte
		text, err = io.ReadAll(io.LimitReader(c.App.Reader, 4*tenant.MaxKeyBytes))
		text, _ = document.Plain(text) // a damaged key is not found
		names = strings.Fields(string(text))
	}
	switch {
	case err != nil:
		return "", err
	case len(names) != 1:
		return "", fmt.Errorf("got %d words: want one fingerprint or key", len(names))
	case fingerprintOrHash.MatchString(names[0]):
		return names[0], nil
	}
	return tenant.Hash(names[0]), nil // the key stays on this host
}

// changeNamedKey takes what follows the key in the path, and the arguments of describeKeyChange.
func changeNamedKey(c *cli.Context, method, suffix, verb, consequence string) error {
	name, err := namedKey(c)
	if err != nil {
		return err
	}
	change, err := changeKey(c, method, "/keys/"+name+suffix, nil)
	if err != nil {
		return err
	}
	if c.Bool("json") {
		return json.NewEncoder(c.App.Writer).Encode(change)
	}
	_, err = io.WriteString(c.App.Writer, describeKeyChange(verb, consequence, &change))
	return err
}

func changeKey(c *cli.Context, method, path string, body io.Reader) (change node.KeyChange, err error) {
	answer, err := newAdminClient(c).call(c.Context, method, path, body)
	if err != nil {
		return change, err
	}
	err = readAnswer(answer, &change)
	return change, err
}

// describeKeyChange takes the verb of the change, and what it means if a node lacks it.
func describeKeyChange(verb, consequence string, change *node.KeyChange) string {
	var b strings.Builder
	note := ""
	if change.Note != "" {
		note = fmt.Sprintf(" (%q)", change.Note)
	}
	fmt.Fprintf(&b, "%s the key %s%s of the tenant %s. Confirmed by %s.\n", verb, change.Fingerprint, note, change.Tenant, strings.Join(change.Confirmed, ", "))
	if len(change.Unconfirmed) > 0 {
		fmt.Fprintf(&b, "Warning: not confirmed by %s. %s until a link is up again.\n", strings.Join(change.Unconfirmed, ", "), consequence)
	}
	if len(change.Separate) > 0 {
		fmt.Fprintf(&b, "Warning: keys are not shared with %s, because of --learn-settings=false, insecure links or an earlier release. %s.\n",
			strings.Join(change.Separate, ", "), consequence)
	}
	if len(change.Saved) == 0 {
		b.WriteString("Warning: no node has saved this in a --state-dir, so it is forgotten when all nodes stop. Make the same change in all keys files.\n")
	}
	return b.String()
}
