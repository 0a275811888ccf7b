package config

import (
	"cmp"
	"encoding/hex"
	"fmt"

	"kvca/proxy/document"
	"kvca/proxy/filewatch"
	"kvca/state/chain"
)

// setHashKey reads the hash key: 32 hex digits or exactly 16 bytes. Errors never show any of it.
func (s *Settings) setHashKey(name string) error {
	if err := CheckSecretFile(name); err != nil {
		return err
	}
	text, err := filewatch.ReadSetting(name, MaxKeyBytes)
	if err != nil {
		return fmt.Errorf("%q %w", name, err)
	}
	digits, err := document.Secret(text)
	key, broken := chain.ParseKey(digits)
	if err = cmp.Or(err, broken); err != nil && len(text) == 16 {
		key, err = chain.ParseKey(hex.EncodeToString(text))
	}
	if err != nil {
		return fmt.Errorf("%q holds no key: want 32 hex digits or 16 bytes, found %d bytes", name, len(text))
	}
	s.HashKey = &key
	s.warnIfWorldReadable("hash key", name)
	return nil
}
