package main

import (
	"bytes"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net/http"
	"regexp"
	"slices"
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
			"Prints the key, which is shown only once. The nodes get only its hash. The tenant must be in the keys file of some node.",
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
	// Strings can't fail to encode.
	body, _ := json.Marshal(node.KeyRequest{Tenant: c.String("tenant"), Hash: hash, Note: c.String("note"), Expires: c.String("expires")})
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
		Name:            "revoke",
		Usage:           "revoke an API key on all nodes",
		ArgsUsage:       "[FINGERPRINT | NOTE | KEY]",
		HideHelpCommand: true, // help may be a note
		Description: examples("kvca key revoke 5d41402a", "kvca key revoke alice", "kvca key revoke < leaked.key") + "\n\n" +
			"Takes a fingerprint from kvca key list, a note that only one key has, a hash, or the key itself, which may be on standard\n" +
			"input. It also revokes a key that is in a keys file. The name anonymous stands for access without a key.\n" +
			"It fails if no node can save the revocation. Repeat the command to see whether further nodes have confirmed it.",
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
		Name:            "restore",
		Usage:           "make a revoked API key work again on all nodes",
		ArgsUsage:       "[FINGERPRINT | NOTE | KEY]",
		HideHelpCommand: true,
		Description:     examples("kvca key restore 5d41402a") + "\n\nTakes the same arguments as kvca key revoke. kvca key list --revoked shows the revoked keys.",
		Flags:           adminFlags(),
		Action: func(c *cli.Context) error {
			if err := changeNamedKey(c, http.MethodPost, "/restore", "Restored", "The key does not work there"); err != nil {
				return fmt.Errorf("key restore: %w", err)
			}
			return nil
		},
	}
}

func keyExportCommand() *cli.Command {
	return &cli.Command{
		Name:  "export",
		Usage: "print the cluster's tenants and key hashes as a keys file",
		Description: examples("kvca key export > keys.new && mv keys.new keys.yaml") + "\n\n" +
			"Includes the keys of kvca key create, and leaves out revoked keys. Use it to bring a keys file up to date, or to move\n" +
			"the keys to git or to another cluster. The read-only admin token is not enough.",
		Flags:  slices.DeleteFunc(adminFlags(), func(f cli.Flag) bool { return f.Names()[0] == "json" }),
		Action: withoutArguments(exportKeys),
	}
}

func exportKeys(c *cli.Context) error {
	file, err := newAdminClient(c).call(c.Context, http.MethodGet, "/keys-file", nil)
	if err != nil {
		return fmt.Errorf("key export: %w", err)
	}
	if bytes.Contains(file, []byte("\n  cache_salt: ")) {
		fmt.Fprintln(c.App.ErrWriter, "kvca: key export: warning: the output contains cache salts: keep it private, or move them to cache_salt_file")
	}
	if len(file) > tenant.MaxFileBytes {
		fmt.Fprintf(c.App.ErrWriter, "kvca: key export: warning: a keys file may have at most %d bytes: shorten the notes, or split the tenants between nodes\n", tenant.MaxFileBytes)
	}
	_, err = c.App.Writer.Write(file)
	return err
}

var fingerprintOrHash = regexp.MustCompile(`^(?i:[0-9a-f]{8}|sha256:[0-9a-f]{64}|anonymous)$`)

// namedKey returns the fingerprint or the hash that the argument or standard input has, or else
// that text's hash. No error shows the key.
func namedKey(c *cli.Context) (string, error) {
	names, err := arguments(c)
	if err == nil && len(names) == 0 {
		var text []byte
		text, err = io.ReadAll(io.LimitReader(c.App.Reader, 4*tenant.MaxKeyBytes))
		text, _ = document.Plain(text) // a damaged key is not found
		names = strings.FieldsFunc(strings.TrimSpace(string(text)), func(r rune) bool { return r == '\n' })
	}
	switch {
	case err != nil:
		return "", err
	case len(names) != 1:
		return "", fmt.Errorf("got %d names: want one fingerprint, note or key; quote a note with spaces", len(names))
	case fingerprintOrHash.MatchString(names[0]):
		return names[0], nil
	}
	// A key stays on this host, and nodes also find a note by its hash.
	return tenant.Hash(names[0]), nil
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
		fmt.Fprintf(&b, "Warning: keys are not shared with %s, because of --learn-settings=false or insecure links. %s.\n",
			strings.Join(change.Separate, ", "), consequence)
	}
	return b.String()
}
