package main

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"slices"
	"strings"

	"github.com/urfave/cli/v2"

	"kvca/internal/document"
	"kvca/proxy/tenant"
)

func keyCommand() *cli.Command {
	return &cli.Command{
		Name:        "key",
		Usage:       "create, revoke, list or export API keys in a running cluster, or add one to a keys file",
		Subcommands: []*cli.Command{keyCreateCommand(), keyRevokeCommand(), keyRestoreCommand(), keyListCommand("list", "key list"), keyExportCommand()},
		Description: examples(
			"kvca key create --tenant chat --note alice > alice.key",
			"kvca key --keys-file keys.yaml --tenant chat --class 1 > chat.key",
			"kvca key --note alice",
			"kvca key --hash < existing.key",
		) + "\n\n" +
			"Without a subcommand it needs no running node.\n" +
			"It prints a new key. Give it to the tenant: it is shown only once. With --keys-file its hash is added to that file, and the\n" +
			"file and the tenant are created if they are missing. Otherwise a second line has the entry for the tenant's keys: list.",
		Flags: []cli.Flag{
			&cli.StringFlag{Name: "keys-file", Usage: "add the key to this `FILE`"},
			&cli.StringFlag{Name: "tenant", Usage: "`NAME` of the key's tenant in --keys-file"},
			&cli.IntFlag{Name: "class", Usage: "a new tenant's priority in the queue, `N`: 0 is highest, 9 lowest", DefaultText: "5"},
			&cli.BoolFlag{Name: "hash", Usage: "read a key from standard input in place of a new one, and do not print it"},
			&cli.StringFlag{Name: "note", Usage: "`TEXT` to store beside the hash, such as the key's holder"},
		},
		Action: func(c *cli.Context) error {
			if c.Args().Present() { // the error omits the argument, which may be a key
				return errors.New("key: unexpected argument: want create, revoke, restore, list or export. Pass a key on standard input, where other users can't see it: kvca key --hash < FILE")
			}
			note := c.String("note")
			if err := tenant.CheckNote(note); err != nil {
				return fmt.Errorf("key: --note: %w", err)
			}
			if err := issueKey(c, note); err != nil {
				return fmt.Errorf("key: %w", err)
			}
			return nil
		},
	}
}

// minSafeKeyLength is the length below which a key can be guessed from its hash.
const minSafeKeyLength = 20

// issueKey makes or reads a key, and adds its entry to the keys file or prints it.
func issueKey(c *cli.Context, note string) (err error) {
	toFile := c.IsSet("keys-file")
	if toFile != c.IsSet("tenant") || c.IsSet("class") && !toFile {
		return errors.New("want both --keys-file and --tenant, to add the key to a file")
	}
	plain, hash := tenant.NewKey()
	output := plain + "\n"
	if c.Bool("hash") {
		output = ""
		if hash, err = hashKey(c); err != nil {
			return err
		}
	}
	if !toFile {
		output += keyEntry(hash, note) + "\n"
	} else if err = addToKeysFile(c, hash, note); errors.Is(err, tenant.ErrManualEdit) {
		// The key is still printed, since the entry is useless without it.
		err = fmt.Errorf("%w. The key works once this entry is among the keys of the tenant %s:\n%s", err, c.String("tenant"), keyEntry(hash, note))
	} else if err != nil {
		return err
	}
	_, writeErr := io.WriteString(c.App.Writer, output)
	return errors.Join(err, writeErr)
}

func addToKeysFile(c *cli.Context, hash, note string) error {
	addition := tenant.KeyAddition{Tenant: c.String("tenant"), Hash: hash, Note: note}
	if c.IsSet("class") {
		addition.Class = new(c.Int("class"))
	}
	tenantsBefore, err := tenant.AddKey(c.String("keys-file"), addition)
	if err != nil {
		return err
	}
	if !slices.Contains(tenantsBefore, addition.Tenant) {
		reportNewTenant(c.App.ErrWriter, addition.Tenant, tenantsBefore)
	}
	fmt.Fprintf(c.App.ErrWriter, "added a key of the tenant %s to %s\n", addition.Tenant, c.String("keys-file"))
	return nil
}

// reportNewTenant says that a tenant was created. Its name may be a typo, which would give the key
// more access than was intended.
func reportNewTenant(out io.Writer, name string, others []string) {
	fmt.Fprintf(out, "created the tenant %s, with all models and no limits\n", name)
	if similar := tenant.SimilarNames(name, others); len(similar) > 0 {
		fmt.Fprintf(out, "kvca: key: warning: did you mean %s? If so, move the new key there, and remove the tenant %s\n", strings.Join(similar, " or "), name)
	}
}

// hashKey returns the hash of the key on standard input. No error shows the key.
func hashKey(c *cli.Context) (string, error) {
	// Read one byte more than the longest key, plus CRLF.
	line, err := bufio.NewReader(io.LimitReader(c.App.Reader, tenant.MaxKeyBytes+3)).ReadString('\n')
	if err != nil && !errors.Is(err, io.EOF) {
		return "", fmt.Errorf("read the key from standard input: %w", err)
	}
	plain := strings.TrimRight(line, "\r\n")
	if err := document.CheckSecret(plain); err != nil {
		return "", fmt.Errorf("standard input %w", err)
	}
	if err := tenant.ValidateKeyFormat(plain); err != nil {
		return "", fmt.Errorf("standard input: %w", err)
	}
	if len(plain) < minSafeKeyLength {
		fmt.Fprintf(c.App.ErrWriter, "kvca: key: warning: a key of %d characters can be guessed from its hash: want %d or more random ones, as `kvca key` generates\n", len(plain), minSafeKeyLength)
	}
	return tenant.Hash(plain), nil
}

// keyEntry is the list element of the keys file.
func keyEntry(hash, note string) string {
	if note == "" {
		return fmt.Sprintf("- %q", hash)
	}
	return fmt.Sprintf("- {hash: %q, note: %q}", hash, note)
}
