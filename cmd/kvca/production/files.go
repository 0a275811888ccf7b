package production

import (
	"bytes"
	"crypto/rand"
	"embed"
	"encoding/base64"
	"encoding/hex"
	"errors"
	"fmt"
	"io"
	"io/fs"
	"maps"
	"os"
	"path/filepath"
	"regexp"
	"strconv"
	"strings"
	"text/template"

	"kvca/proxy/tenant"
)

const (
	proxyFolder = "nginx"
	keyFile     = "client.key"
)

//go:embed *.tmpl
var templateFiles embed.FS

var templates = template.Must(template.New("").
	Funcs(template.FuncMap{"quote": strconv.Quote, "shell": shellPath, "scpHost": scpHost}).ParseFS(templateFiles, "*.tmpl"))

// Write makes the directory, which only its owner can read, and prints the next commands to out. A
// failure leaves nothing behind.
func (s *Setup) Write(out io.Writer) error {
	if err := s.check(); err != nil {
		return err
	}
	if err := os.Mkdir(s.Folder, 0o700); errors.Is(err, fs.ErrExist) {
		return fmt.Errorf("%s exists, and may hold secrets that are in use: want a new directory as --output", s.Folder)
	} else if err != nil {
		return fmt.Errorf("--output: %w", err)
	}
	if err := s.fill(); err != nil {
		return errors.Join(err, os.RemoveAll(s.Folder))
	}
	return templates.ExecuteTemplate(out, "next_steps.tmpl", s)
}

func (s *Setup) fill() error {
	key, hash := tenant.NewKey()
	top := folder{keyFile: []byte(key + "\n"), ".gitignore": []byte("# Everything in this directory is secret.\n*\n")}
	if err := top.writeInto(s.Folder); err != nil {
		return err
	}
	secrets := newSecrets()
	for _, n := range s.Nodes {
		if err := s.writeNode(n, secrets, hash); err != nil {
			return err
		}
	}
	return s.writeProxy()
}

// folder has the contents of files by their names.
type folder map[string][]byte

func newSecrets() folder {
	token := func() []byte { return []byte(base64.StdEncoding.EncodeToString(randomBytes(32)) + "\n") }
	return folder{
		"hash.key":       []byte(hex.EncodeToString(randomBytes(16)) + "\n"),
		"cluster.secret": token(), "admin.token": token(), "read.token": token(),
	}
}

func randomBytes(n int) []byte {
	b := make([]byte, n)
	rand.Read(b) // never fails
	return b
}

func (s *Setup) writeNode(n Node, secrets folder, keyHash string) (err error) {
	files := maps.Clone(secrets)
	files["kvca.yaml"], err = render("kvca.yaml.tmpl", struct {
		*Setup
		Node Node
	}{s, n})
	if err != nil {
		return err
	}
	if s.TLS != nil {
		files["tls.crt"] = s.TLS.Chain
		files["tls.key"] = s.TLS.Key
	}
	path := filepath.Join(s.Folder, n.Name)
	if err := files.write(path); err != nil {
		return err
	}
	_, err = tenant.AddKey(filepath.Join(path, "keys.yaml"), tenant.KeyAddition{Tenant: s.Tenant, Hash: keyHash})
	return err
}

func (s *Setup) writeProxy() error {
	text, err := render("nginx.conf.tmpl", s)
	if err != nil {
		return err
	}
	files := folder{"kvca.conf": text}
	if s.TLS != nil {
		files["kvca.crt"] = s.TLS.Chain
		files["kvca.key"] = s.TLS.Key
		if s.TLS.Authority != nil {
			files["kvca-ca.crt"] = s.TLS.Authority
		}
	}
	return files.write(filepath.Join(s.Folder, proxyFolder))
}

func (f folder) write(path string) error {
	if err := os.Mkdir(path, 0o700); err != nil {
		return err
	}
	return f.writeInto(path)
}

func (f folder) writeInto(path string) error {
	for name, content := range f {
		if err := os.WriteFile(filepath.Join(path, name), content, 0o600); err != nil {
			return err
		}
	}
	return nil
}

func render(name string, values any) ([]byte, error) {
	var text bytes.Buffer
	err := templates.ExecuteTemplate(&text, name, values)
	return text.Bytes(), err
}

// plainPath means to a shell and to scp what it says.
var plainPath = regexp.MustCompile(`^[\w./][\w./-]*$`)

// shellPath joins a path, and returns it as one word of a shell.
func shellPath(parts ...string) string {
	path := filepath.Join(parts...)
	if plainPath.MatchString(path) {
		return path
	}
	if !filepath.IsAbs(path) {
		path = "./" + path // scp would read a dash as a flag, and a colon as a host's end
	}
	return "'" + strings.ReplaceAll(path, "'", `'\''`) + "'"
}

// scpHost puts an IPv6 address into brackets.
func scpHost(host string) string {
	if strings.Contains(host, ":") {
		return "'[" + host + "]'"
	}
	return host
}
