package main

import (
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
	"strings"
	"syscall"
	"time"

	"github.com/urfave/cli/v2"

	"kvca/cmd/kvca/config"
	"kvca/proxy/document"
	"kvca/proxy/filewatch"
	"kvca/state/printable"
)

// adminClient is a client of a node's admin API. It rereads its token and CA files for each call.
type adminClient struct{ base, tokenFile, caFile string }

// Bounds on one call of the admin API.
const (
	adminTimeout   = 30 * time.Second
	maxAdminAnswer = 64 << 20
)

func adminFlags() []cli.Flag {
	return []cli.Flag{
		&cli.StringFlag{Name: "admin", Value: "http://127.0.0.1:8081", Usage: "`URL` or HOST[:PORT] of a node's admin API", EnvVars: []string{"KVCA_ADMIN"}},
		&cli.StringFlag{Name: "token-file", Usage: "`FILE` with the admin API's token", EnvVars: []string{"KVCA_TOKEN_FILE"}},
		&cli.StringFlag{Name: "ca-file", Usage: "`FILE` with CA certificates to verify the node, instead of the system's", EnvVars: []string{"KVCA_CA_FILE"}},
		&cli.BoolFlag{Name: "json", Usage: "print the node's JSON answer", DisableDefaultText: true},
	}
}

// newAdminClient returns the client that the flags describe.
func newAdminClient(c *cli.Context) adminClient {
	return adminClient{c.String("admin"), c.String("token-file"), c.String("ca-file")}
}

// call sends a request and returns the answer's body.
func (a adminClient) call(ctx context.Context, method, path string, body io.Reader) ([]byte, error) {
	ctx, cancel := context.WithTimeout(ctx, adminTimeout)
	defer cancel()
	request, err := a.request(ctx, method, path, body)
	if err != nil {
		return nil, err
	}
	transport := &http.Transport{DisableKeepAlives: true}
	if transport.TLSClientConfig, err = a.tls(); err != nil {
		return nil, err
	}
	answer, err := (&http.Client{Transport: transport}).Do(request)
	if err != nil {
		if errors.Is(err, syscall.ECONNREFUSED) {
			return nil, fmt.Errorf("ask the node: nothing answers at %s: is a node running there? --admin HOST:PORT names another one's admin API (%w)", request.URL.Host, errors.Unwrap(err))
		}
		return nil, fmt.Errorf("ask the node: %w", err)
	}
	defer answer.Body.Close()
	text, err := io.ReadAll(io.LimitReader(answer.Body, maxAdminAnswer))
	if err != nil {
		return nil, fmt.Errorf("read the node's answer: %w", err)
	}
	if answer.StatusCode == http.StatusUnauthorized {
		return nil, fmt.Errorf("the node answered %s: %s Want --token-file FILE, or KVCA_TOKEN_FILE", printable.Line(answer.Status), messageOf(text))
	}
	if answer.StatusCode/100 != 2 {
		return nil, fmt.Errorf("the node answered %s: %s", printable.Line(answer.Status), messageOf(text))
	}
	return text, nil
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
			return nil, fmt.Errorf("--token-file: %s %w", a.tokenFile, err)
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
	if a.caFile != "" {
		return "https://" + base
	}
	return "http://" + base
}

func (a adminClient) tls() (*tls.Config, error) {
	if a.caFile == "" {
		return nil, nil
	}
	text, err := filewatch.ReadSetting(a.caFile, config.MaxKeyBytes)
	if err != nil {
		return nil, fmt.Errorf("--ca-file: %s %w", a.caFile, err)
	}
	roots := x509.NewCertPool()
	if !roots.AppendCertsFromPEM(text) {
		return nil, fmt.Errorf("--ca-file: %s holds no PEM certificate", a.caFile)
	}
	return &tls.Config{RootCAs: roots}, nil
}

// messageOf returns the escaped message of an error response, or the start of its body.
func messageOf(text []byte) string {
	var e struct{ Error struct{ Message string } }
	if json.Unmarshal(text, &e) == nil && e.Error.Message != "" {
		return printable.Line(e.Error.Message)
	}
	return printable.Line(strings.TrimSpace(string(text[:min(len(text), 500)])))
}
