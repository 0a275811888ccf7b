package main

import (
	"bytes"
	"cmp"
	"context"
	"crypto/tls"
	"crypto/x509"
	"encoding/json"
	"errors"
	"fmt"
	"io"
	"net"
	"net/http"
	"os"
	"strings"
	"syscall"
	"time"

	"github.com/urfave/cli/v2"

	"kvca/cmd/kvca/node/config"
	"kvca/internal/document"
	"kvca/internal/filewatch"
	"kvca/internal/pemtext"
	"kvca/internal/printable"
)

// adminClient is a client of a node's admin API. It rereads its token and CA files for each call.
type adminClient struct {
	base, tokenFile, caFile string
	// serverName is what the node's certificate must be valid for, or "" for the host of base.
	serverName string
	// certFile is the node's own certificate, from its configuration file. caFile overrides it.
	certFile string
	// configErr says why that file can't be used. Each call fails with it.
	configErr error
}

// Bounds on one call of the admin API.
const (
	adminTimeout   = 30 * time.Second
	maxAdminAnswer = 64 << 20
)

func adminFlags() []cli.Flag {
	return []cli.Flag{
		&cli.StringFlag{Name: "config", Usage: "the node's configuration `FILE`, which has its address, token and certificate; the flags below override it [$KVCA_CONFIG]"},
		&cli.StringFlag{Name: "admin", Value: "http://127.0.0.1:8081", Usage: "`URL` or HOST[:PORT] of a node's admin API", EnvVars: []string{"KVCA_ADMIN"}},
		&cli.StringFlag{Name: "token-file", Usage: "`FILE` with the admin API's token", EnvVars: []string{"KVCA_TOKEN_FILE"}},
		&cli.StringFlag{Name: "ca-file", Usage: "`FILE` with CA certificates to verify the node, instead of the system's", EnvVars: []string{"KVCA_CA_FILE"}},
		&cli.StringFlag{Name: "server-name", Usage: "`NAME` in the node's certificate, if --admin is an address or another name", EnvVars: []string{"KVCA_SERVER_NAME"}},
		&cli.BoolFlag{Name: "json", Usage: "print the node's JSON response", DisableDefaultText: true},
	}
}

// newAdminClient returns the client that the flags describe.
func newAdminClient(c *cli.Context) adminClient {
	a := adminClient{base: c.String("admin"), tokenFile: c.String("token-file"), caFile: c.String("ca-file"), serverName: c.String("server-name")}
	file := configFile(c)
	// KVCA_CONFIG alone sends no token to another node.
	if file == "" || c.IsSet("admin") && !c.IsSet("config") {
		return a
	}
	node, err := config.ReadAdminAccess(config.Sources{File: file, Env: lookupNodeVariable})
	if err != nil {
		a.configErr = fmt.Errorf("--config: %w", err)
		return a
	}
	a.tokenFile = cmp.Or(a.tokenFile, node.TokenFile)
	a.certFile = node.CertFile
	if !c.IsSet("admin") {
		a.base = loopbackForWildcard(node.Address)
	}
	return a
}

// lookupNodeVariable hides KVCA_ADMIN, which is the variable of a command's --admin too, and may
// then be a URL.
func lookupNodeVariable(name string) (string, bool) {
	if name == "KVCA_ADMIN" {
		return "", false
	}
	return os.LookupEnv(name)
}

// loopbackForWildcard returns where a node's own host reaches the address that the node binds.
func loopbackForWildcard(address string) string {
	if _, port, err := net.SplitHostPort(address); err == nil && config.IsUnspecified(address) {
		return net.JoinHostPort("127.0.0.1", port)
	}
	return address
}

// call sends a request and returns the response's body.
func (a adminClient) call(ctx context.Context, method, path string, body io.Reader) ([]byte, error) {
	if a.configErr != nil {
		return nil, a.configErr
	}
	ctx, cancel := context.WithTimeout(ctx, adminTimeout)
	defer cancel()
	request, err := a.request(ctx, method, path, body)
	if err != nil {
		return nil, err
	}
	transport := &http.Transport{DisableKeepAlives: true}
	if transport.TLSClientConfig, err = a.tls(cmp.Or(a.serverName, request.URL.Hostname())); err != nil {
		return nil, err
	}
	answer, err := (&http.Client{Transport: transport}).Do(request)
	if err != nil {
		return nil, explainNoAnswer(err, request.URL.Host)
	}
	defer answer.Body.Close()
	text, err := io.ReadAll(io.LimitReader(answer.Body, maxAdminAnswer))
	if err != nil {
		return nil, fmt.Errorf("read the node's response: %w", err)
	}
	if answer.StatusCode/100 != 2 {
		return nil, fmt.Errorf("the node returned %s: %s%s", printable.Line(answer.Status), messageOf(text), adviceFor(answer.StatusCode, text))
	}
	return text, nil
}

// wantConfig is the remedy for each missing connection flag.
const wantConfig = "--config FILE with the node's configuration"

// explainNoAnswer adds the flag that may be missing to the error of a request to address.
func explainNoAnswer(err error, address string) error {
	switch {
	case errors.Is(err, syscall.ECONNREFUSED):
		return fmt.Errorf("ask the node: nothing is listening at %s: is a node running there? Want %s, or --admin HOST:PORT (%w)", address, wantConfig, errors.Unwrap(err))
	case errors.As(err, new(x509.HostnameError)):
		return fmt.Errorf("ask the node: %w: want --server-name with a name of that certificate, or %s", err, wantConfig)
	case errors.As(err, new(x509.UnknownAuthorityError)):
		return fmt.Errorf("ask the node: %w: want --ca-file FILE with that CA's certificate, or %s", err, wantConfig)
	case errors.Is(err, http.ErrSchemeMismatch):
		return fmt.Errorf("ask the node: %s has no TLS: want --admin http://%[1]s", address)
	}
	return fmt.Errorf("ask the node: %w", err)
}

// adviceFor returns a sentence with the flag that a rejected request may lack, or "".
func adviceFor(status int, body []byte) string {
	switch {
	case status == http.StatusUnauthorized:
		return " Want " + wantConfig + ", or --token-file FILE, or KVCA_TOKEN_FILE"
	case status == http.StatusBadRequest && bytes.HasPrefix(body, []byte("Client sent an HTTP request to an HTTPS server")):
		return " Want " + wantConfig + ", or --admin https://HOST:PORT, with --ca-file FILE for a private CA"
	}
	return ""
}

func (a adminClient) request(ctx context.Context, method, path string, body io.Reader) (*http.Request, error) {
	request, err := http.NewRequestWithContext(ctx, method, a.url()+path, body)
	if err != nil {
		return nil, fmt.Errorf("--admin: %w", err)
	}
	if body != nil {
		request.Header.Set("Content-Type", "application/json")
	}
	if a.tokenFile != "" {
		if err := config.CheckSecretFile(a.tokenFile); err != nil {
			return nil, fmt.Errorf("--token-file: %w", err)
		}
		bearer, err := readToken(a.tokenFile)
		if err != nil {
			return nil, fmt.Errorf("the token's file %s %w: want a user who may read it, or another --token-file", a.tokenFile, err)
		}
		request.Header.Set("Authorization", "Bearer "+bearer)
	}
	return request, nil
}

// readToken reads a token's file. Its error continues a sentence that names the file.
func readToken(file string) (string, error) {
	text, err := filewatch.ReadSetting(file, config.MaxKeyBytes)
	token, broken := document.Secret(text)
	return token, cmp.Or(err, broken)
}

// url returns the base URL. A bare HOST gets the default admin port.
func (a adminClient) url() string {
	base := strings.TrimRight(a.base, "/")
	if strings.Contains(base, "://") {
		return base
	}
	if _, _, err := net.SplitHostPort(base); err != nil {
		base = net.JoinHostPort(strings.Trim(base, "[]"), config.AdminPort)
	}
	if a.caFile != "" || a.certFile != "" || a.serverName != "" {
		return "https://" + base
	}
	return "http://" + base
}

// tls returns how the node at host is verified.
func (a adminClient) tls(host string) (*tls.Config, error) {
	switch {
	case a.caFile != "":
		authorities, err := readCertificates(a.caFile)
		if err != nil {
			return nil, fmt.Errorf("--ca-file: %w", err)
		}
		return &tls.Config{RootCAs: pemtext.Pool(authorities), ServerName: host}, nil
	case a.certFile != "":
		own, err := readCertificates(a.certFile)
		if err != nil {
			return nil, fmt.Errorf("--config: admin_tls_cert: %w: want a user who may read it, or --ca-file FILE", err)
		}
		return trustCertificate(own[0], host), nil
	}
	return &tls.Config{ServerName: host}, nil
}

// trustCertificate accepts a node that has the key of this very certificate, whatever its names and
// dates, since the address that a node binds is seldom among those names. Any other certificate
// must be valid for host.
func trustCertificate(own *x509.Certificate, host string) *tls.Config {
	verify := func(s tls.ConnectionState) error {
		shown := s.PeerCertificates
		if shown[0].Equal(own) {
			return nil
		}
		if _, err := shown[0].Verify(x509.VerifyOptions{DNSName: host, Intermediates: pemtext.Pool(shown[1:])}); err != nil {
			return fmt.Errorf("the node's certificate is not that of admin_tls_cert (%v). After a renewal, try again in a few seconds. "+
				"If the error persists, the node has rejected the new files, and its log says why", err)
		}
		return nil
	}
	return &tls.Config{InsecureSkipVerify: true, VerifyConnection: verify} //nolint:gosec // verify takes the place of the usual check
}

// messageOf returns the escaped message of an error response, or the start of its body.
func messageOf(text []byte) string {
	var e struct{ Error struct{ Message string } }
	if json.Unmarshal(text, &e) == nil && e.Error.Message != "" {
		return printable.Line(e.Error.Message)
	}
	return printable.Line(strings.TrimSpace(string(text[:min(len(text), 500)])))
}
