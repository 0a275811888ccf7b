package document

import (
	"encoding/base64"
	"encoding/hex"
	"errors"
	"math/rand/v2"
	"testing"
)

func TestSecretRefusesEachSpellingOfAVariable(t *testing.T) {
	for _, text := range []string{
		"${KVCA_ADMIN_TOKEN}", "${x}", "${TOKEN:-hunter2}", "${TOKEN-dflt}", "${TOKEN:?not set}", "${env:TOKEN}", "${var.token}", "$${TOKEN}", "$ENV{TOKEN}", "$__env{TOKEN}",
		"$TOKEN", "$K8S_ADMIN_TOKEN", "$admin_token", "$adminToken", "$env:TOKEN", "$(ADMIN_TOKEN)", "$(cat /run/secrets/token)", "$(openssl rand -hex 32)",
		"%ADMIN_TOKEN%", "%(admin_token)s", "{{ TOKEN }}", "{{token}}", "{{.Values.token}}", "{{- .Values.token | quote -}}", "{{ lookup('env', 'TOKEN') }}",
		"${{ secrets.TOKEN }}", "<%= ENV['TOKEN'] %>", "{TOKEN}", "{env.TOKEN}", "{$TOKEN}", "#{AdminToken}#", "<ADMIN_TOKEN>", "@TOKEN@", "__ADMIN_TOKEN__",
		"env:TOKEN", "env://TOKEN", "!ENV TOKEN", "process.env.TOKEN", "os.environ/VLLM_KEY", `os.environ["TOKEN"]`, `os.getenv("TOKEN")`, "KVCA_ADMIN_TOKEN",
		`"${TOKEN}"`, "'$TOKEN'", "Bearer ${TOKEN}", "team1-$SALT", "sk-${KEY}-prod", "${A}${B}", "${USER}:${PASSWORD}", "\ufeff${TOKEN}\r\n",
	} {
		if _, err := Secret([]byte(text)); !errors.Is(err, errVariable) {
			t.Errorf("%q: got %v", text, err)
		}
	}
}

func TestSecretAcceptsRealSecrets(t *testing.T) {
	for _, text := range []string{
		"$2b$10$N9qo8uLOickgx2ZMRZoMye", "$aB3kLm9QxT7vPz2", "%aB3kLm9QxT7vPz%", "x7${Ab}9kQ!m2Zr#4", "3f9a1c77e0b24d58a6c1-${TENANT}", "{3F2504E0-4F89-11D3-9A0C-0305E82C3301}",
		"$3f9a1c77e0b24d58", "EMPTY", "token-abc123", "correct horse battery staple", "Bearer 3f9a1c77e0b24d58", "AKIAIOSFODNN7EXAMPLE", "env", "",
	} {
		if _, err := Secret([]byte(text)); err != nil {
			t.Errorf("%q: %v", text, err)
		}
	}
}

func TestCheckSecretAcceptsRandomSecrets(t *testing.T) {
	source := rand.NewChaCha8([32]byte{})
	random := rand.New(source)
	raw, password := make([]byte, 16), make([]byte, 16)
	for range 10_000 {
		source.Read(raw)
		for i := range password {
			password[i] = byte('!' + random.IntN('~'-'!'+1))
		}
		// Only one random password in 94 begins with a given symbol, so those cases are added
		// explicitly.
		middle := string(password[1:15])
		for _, secret := range []string{
			string(raw), hex.EncodeToString(raw), base64.StdEncoding.EncodeToString(raw), base64.RawURLEncoding.EncodeToString(raw),
			string(password), "$" + string(password[1:]), "%" + middle + "%", "{" + middle + "}", "<" + middle + ">", "$(" + middle + ")",
		} {
			if CheckSecret(secret) != nil {
				t.Fatalf("%q is refused", secret)
			}
		}
	}
}
