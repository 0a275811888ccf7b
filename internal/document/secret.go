package document

import (
	"bytes"
	"errors"
	"regexp"
	"strings"
)

// Secret returns the secret in a file's content, without a byte order mark or surrounding white space. It refuses what CheckSecret does.
func Secret(text []byte) (string, error) {
	text, err := Plain(text)
	if err != nil {
		return "", err
	}
	secret := string(bytes.TrimSpace(text))
	return secret, CheckSecret(secret)
}

// errVariable continues a sentence that names the secret. It quotes nothing, since ${NAME:-default} may have a real secret in it.
var errVariable = errors.New("contains the name of a variable, which KVCA does not expand: want the secret itself")

// CheckSecret refuses a secret that a template has left unfilled, such as ${ADMIN_TOKEN} or acme-$SALT. Every reader of the template knows
// that text.
//
// A random password can have $ and braces too. So the whole secret must consist of variables and plain words: x7$Ab{9}kQ passes.
func CheckSecret(secret string) error {
	if unfilled.MatchString(strings.Trim(secret, `"'`)) {
		return errVariable
	}
	return nil
}

const (
	// anyName is a name where the characters around it leave no doubt.
	anyName = `[A-Za-z_][\w.-]*`
	// wordyName is a name that random letters hardly ever form: ADMIN_TOKEN, admin_token, TOKEN2 or adminToken.
	wordyName = `(?:[A-Z][A-Z\d]*(?:_+[A-Z\d]+)+|[a-z][a-z\d]*(?:_+[a-z\d]+)+|[A-Z]{2,}\d?|[a-z]{2,}\d?|[A-Za-z][a-z]{2,}(?:[A-Z][a-z]{2,})+)`
	// plainWord stands beside a variable, as in "Bearer $TOKEN" and team1-$SALT.
	plainWord = `(?:[A-Z]?[a-z]+\d{0,2}|[A-Z]+\d{0,2}|\d{1,4})`
	// separator stands between such words and variables.
	separator = `[ _.:/-]`
)

// variableSpellings are the ways in which shells, templates and other gateways refer to a variable.
var variableSpellings = []string{
	`\$?\$(?:ENV|__env)?\{` + anyName + `(?:[:?=+][^{}]*)?\}`,      // ${NAME}, ${NAME:-default}, ${env:NAME}, Compose's $${NAME}
	`\$?\$(?:env:)?` + wordyName,                                   // $NAME, PowerShell's $env:NAME
	`\$\(` + wordyName + `\)`,                                      // Kubernetes, make
	`\$\([a-z][a-z\d]+ [ -~]+\)`,                                   // $(cat FILE)
	`%` + wordyName + `%|%\(` + wordyName + `\)s`,                  // Windows, Python
	`\$?\{\{(?:-? [ -~]+ -?|\.?` + anyName + `)\}\}`,               // Jinja, Helm, GitHub Actions
	`<%= [ -~]+ %>`,                                                // ERB
	`#?\{(?:\$|env[.:])?` + wordyName + `\}#?`,                     // {NAME}, Caddy's {env.NAME} and {$NAME}, Azure's #{NAME}#
	`<` + wordyName + `>|@` + wordyName + `@|__[A-Z][A-Z\d_]+__`,   // for sed and autoconf
	`(?:(?i:env)(?::|://)|!ENV |process\.env\.)` + wordyName,       // env:NAME
	`os\.environ/` + anyName,                                       // LiteLLM
	`(?:os\.environ|os\.getenv|ENV)[(\[]["']` + anyName + `["'].+`, // code
	`(?:[A-Z][A-Z\d]*_)+(?:KEY|TOKEN|SECRET|SALT|PASSWORD)`,        // the name without its $
}

// unfilled matches a text of variables and plain words, with at least one variable.
var unfilled = func() *regexp.Regexp {
	variable := `(?:` + strings.Join(variableSpellings, "|") + `)`
	return regexp.MustCompile(`^(?:` + plainWord + separator + `)*` + variable + `(?:` + separator + `?` + variable + `|` + separator + plainWord + `)*$`)
}()
