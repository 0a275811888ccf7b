package pemtext

import (
	"crypto/ed25519"
	"crypto/rand"
	"crypto/x509"
	"encoding/pem"
	"fmt"
	"strings"
	"testing"
	"unicode/utf16"
)

func block(kind string, content []byte, headers map[string]string) string {
	return string(pem.EncodeToMemory(&pem.Block{Type: kind, Headers: headers, Bytes: content}))
}

func inUTF16(text string) string {
	var saved []byte
	for _, unit := range utf16.Encode([]rune("\ufeff" + text)) {
		saved = append(saved, byte(unit), byte(unit>>8))
	}
	return string(saved)
}

func TestKeyPairIsReadOrItsErrorIsExplained(t *testing.T) {
	public, private, _ := ed25519.GenerateKey(rand.Reader)
	der, _ := x509.CreateCertificate(rand.Reader, new(x509.Certificate), new(x509.Certificate), public, private)
	keyDER, _ := x509.MarshalPKCS8PrivateKey(private)
	one, key := block("CERTIFICATE", der, nil), block("PRIVATE KEY", keyDER, nil)
	chain, windows := one+one, func(text string) string { return "\ufeff" + strings.ReplaceAll(text, "\n", "\r\n") }
	for name, c := range map[string]struct{ chain, key, want string }{
		"plain":              {chain, key, "2 <nil>"},
		"from Windows":       {windows(one) + windows(one), windows(key), "2 <nil>"},
		"in UTF-16":          {inUTF16(chain), inUTF16(key), "2 <nil>"},
		"in one file":        {"Bag Attributes\n" + key + chain, chain + block("EC PARAMETERS", nil, nil) + key, "2 <nil>"},
		"with trust":         {block("TRUSTED CERTIFICATE", append(der, 0x30, 0), nil) + one, key, "2 <nil>"},
		"in DER":             {string(der), key, "certificate's file is binary"},
		"a key in DER":       {chain, string(keyDER), "key's file is binary"},
		"truncated":          {chain[:len(chain)-40], key, "certificate's file is truncated"},
		"joined in one line": {strings.TrimSpace(one) + one, key, "a line of its own"},
		"swapped":            {key, chain, "contains no certificate"},
		"empty":              {chain, "", "contains no private key"},
		"damaged":            {block("CERTIFICATE", der[:50], nil), key, "no certificate that can be used"},
		"with a password":    {chain, block("ENCRYPTED PRIVATE KEY", keyDER, nil), "password"},
		"with an older one":  {chain, block("RSA PRIVATE KEY", keyDER, map[string]string{"Proc-Type": "4,ENCRYPTED"}), "password"},
	} {
		pair, err := KeyPair([]byte(c.chain), []byte(c.key))
		if got := fmt.Sprint(len(pair.Certificate), err); !strings.Contains(got, c.want) {
			t.Errorf("%s: got %q, want %q", name, got, c.want)
		}
	}
}
