package main

import (
	"bufio"
	"errors"
	"fmt"
	"io"
	"strings"

	"github.com/urfave/cli/v2"

	"kvca/proxy/tenant"
)

// minSafeKeyLength is the length below which a key can be guessed from its hash.
const minSafeKeyLength = 20

func keyCommand() *cli.Command {
	return &cli.Command{
		Name:  "key",
		Usage: "generate an API key for a tenant, or hash an existing one",
		Description: examples(
			"kvca key --note alice",
			"kvca key --hash < existing.key",
		) + "\n\n" +
			"Prints a new key on one line and its entry for the keys file on the next.\n" +
			"Give the key to the tenant: it is shown only once. Add the entry to the tenant's keys: list in the file.",
		Flags: []cli.Flag{
			&cli.BoolFlag{Name: "hash", Usage: "read a key from standard input and print its entry only"},
			&cli.StringFlag{Name: "note", Usage: "`TEXT` to store beside the hash, such as the key's holder"},
		},
		Action: func(c *cli.Context) error {
			if c.Args().Present() { // the error omits the argument, which may be a key
				return errors.New("key: unexpected argument: pass the key on standard input, where other users can't see it: kvca key --hash < FILE")
			}
			note, err := checkNote(c.String("note"))
			if err != nil {
				return fmt.Errorf("key: --note: %w", err)
			}
			if c.Bool("hash") {
				err = hashKey(c, note)
			} else {
				plain, hash := tenant.NewKey()
				_, err = fmt.Fprintf(c.App.Writer, "%s\n%s\n", plain, keyEntry(hash, note))
			}
			if err != nil {
				return fmt.Errorf("key: %w", err)
			}
			return nil
		},
	}
}

// hashKey prints the entry for the key on standard input. No error shows the key.
func hashKey(c *cli.Context, note string) error {
	// Read one byte more than the longest key, plus CRLF.
	line, err := bufio.NewReader(io.LimitReader(c.App.Reader, tenant.MaxKeyBytes+3)).ReadString('\n')
	if err != nil && !errors.Is(err, io.EOF) {
		return fmt.Errorf("read the key from standard input: %w", err)
	}
	plain := strings.TrimRight(line, "\r\n")
	if err := tenant.ValidateKeyFormat(plain); err != nil {
		return fmt.Errorf("standard input: %w", err)
	}
	if len(plain) < minSafeKeyLength {
		fmt.Fprintf(c.App.ErrWriter, "kvca: key: warning: a key of %d characters can be guessed from its hash: want %d or more random ones, as `kvca key` generates\n", len(plain), minSafeKeyLength)
	}
	_, err = fmt.Fprintln(c.App.Writer, keyEntry(tenant.Hash(plain), note))
	return err
}

// keyEntry is the list element of the keys file.
func keyEntry(hash, note string) string {
	if note == "" {
		return fmt.Sprintf("- %q", hash)
	}
	return fmt.Sprintf("- {hash: %q, note: %q}", hash, note)
}

// checkNote validates a note so that it survives being written to YAML.
func checkNote(note string) (string, error) {
	if len(note) > tenant.MaxNoteBytes || strings.IndexFunc(note, func(r rune) bool { return r < ' ' || r == 0x7f || r == '\ufffd' }) >= 0 {
		return "", fmt.Errorf("%.40q can't be used: want one line of at most %d bytes", note, tenant.MaxNoteBytes)
	}
	return note, nil
}
