package main

import (
	"crypto/sha256"
	"crypto/subtle"
	"encoding/json"
	"errors"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"os"
	"strings"
	"sync/atomic"

	"kvca/cluster/secret"
	"kvca/proxy/document"
)

// minToken is the least length of the admin API's tokens, in bytes.
const minToken = 16

// guard lets in whom the settings permit to use the admin API. Health checks pass before
// it.
func (n *node) guard(h http.Handler) (http.Handler, error) {
	f := &n.settings.front
	if f.adminToken == "" {
		if f.adminTLS.clientCA != "" {
			return h, nil // clients have shown a certificate
		}
		return guardByAddress(h, n.settings, n.front.of("admin").Addr().String()), nil
	}
	all, err := n.followToken("admin-token-file", f.adminToken)
	if err != nil {
		return nil, err
	}
	reading := func(string) bool { return false }
	if f.adminReadToken != "" {
		if reading, err = n.followToken("admin-read-token-file", f.adminReadToken); err != nil {
			return nil, err
		}
	}
	return guardByToken(h, all, reading), nil
}

// followToken reads a file with a token, and again when it changes. The function that it
// returns tells whether a text is that token.
func (n *node) followToken(flag, file string) (is func(string) bool, err error) {
	var now atomic.Pointer[[sha256.Size]byte]
	follow, err := secret.Follow(file, n.log, func(content []byte) error {
		token, err := adminToken(content)
		if err != nil {
			return err
		}
		sum := sha256.Sum256(token)
		now.Store(&sum)
		return nil
	})
	if err != nil {
		return nil, fmt.Errorf("--%s: %w", flag, err)
	}
	n.front.follows = append(n.front.follows, follow)
	return func(text string) bool {
		sum := sha256.Sum256([]byte(text))
		return subtle.ConstantTimeCompare(sum[:], now.Load()[:]) == 1
	}, nil
}

// adminToken is the token in a file's content.
func adminToken(content []byte) ([]byte, error) {
	token, err := document.Secret(content)
	if err != nil {
		return nil, err
	}
	if len(token) < minToken {
		return nil, fmt.Errorf("the token has %d bytes: want at least %d, such as from head -c 32 /dev/urandom | base64", len(token), minToken)
	}
	return []byte(token), nil
}

// readAdminToken reads a token from its file.
func readAdminToken(file string) ([]byte, error) {
	content, err := readBounded(file, maxKeyBytes)
	if err != nil {
		return nil, fmt.Errorf("%q %w", file, err)
	}
	token, err := adminToken(content)
	if err != nil {
		return nil, fmt.Errorf("%q: %w", file, err)
	}
	return token, nil
}

// guardByToken asks for one of two tokens: all opens everything, reading what only reads.
func guardByToken(h http.Handler, all, reading func(token string) bool) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		token, bearer := strings.CutPrefix(r.Header.Get("Authorization"), "Bearer ")
		switch {
		case isPage(r), bearer && all(token):
			h.ServeHTTP(w, r)
		case !bearer || !reading(token):
			w.Header().Set("WWW-Authenticate", `Bearer realm="kvca admin"`)
			refuseAdmin(w, http.StatusUnauthorized, "invalid_admin_token", "The admin API asks for its token: Authorization: Bearer TOKEN.")
		case !onlyReads(r):
			refuseAdmin(w, http.StatusForbidden, "admin_read_only", "This token may only read: changes and profiles need the token of --admin-token-file.")
		default:
			h.ServeHTTP(w, r)
		}
	})
}

// guardByAddress is for an admin API without a token. Changes are for programs of this
// host. Web pages are kept out by the name that they ask for: a page can give its own
// name the address of this node, and its requests then have that name as their Host. at is
// the address that the API is served at.
func guardByAddress(h http.Handler, s *settings, at string) http.Handler {
	names := ownNames{local: isLoopback(at), known: make(map[string]bool)}
	host, _ := os.Hostname() //nolint:errcheck // a host without a name has none to permit
	for _, name := range append([]string{"localhost", host, s.proxy.Node, s.cluster.advertise}, s.front.adminNames...) {
		names.known[plainHost(name)] = true
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case r.URL.Path != "/metrics" && !names.permit(r):
			refuseAdmin(w, http.StatusForbidden, "foreign_host", "This admin API has no token and was asked for under another name than this host's: use an address or localhost, or set --admin-name NAME or --admin-token-file.")
		case !onlyReads(r) && !isLoopback(r.RemoteAddr):
			refuseAdmin(w, http.StatusForbidden, "admin_read_only", "This admin API has no token, so from other hosts it may only be read: set --admin-token-file, or send this from the node's own host to 127.0.0.1 or localhost.")
		default:
			h.ServeHTTP(w, r)
		}
	})
}

// ownNames are the names that an admin API without a token answers to.
type ownNames struct {
	local bool            // only loopback addresses lead to it
	known map[string]bool // by plainHost
}

// permit is whether a request was sent to a name of this node. Over TLS the name of the
// handshake is good too: a browser has held it against the certificate.
func (n *ownNames) permit(r *http.Request) bool {
	host := plainHost(hostOf(r.Host))
	if ip, err := netip.ParseAddr(host); err == nil {
		return !n.local || ip.Unmap().IsLoopback() || n.known[host]
	}
	// Browsers always name a host.
	return host == "" || n.known[host] || r.TLS != nil && host == plainHost(r.TLS.ServerName)
}

// onlyReads is whether a request changes nothing. Profiles slow the node down while they
// are taken, so they don't count as reading; /explain decides and sends nothing.
func onlyReads(r *http.Request) bool {
	switch r.Method {
	case http.MethodGet, http.MethodHead:
		return !strings.HasPrefix(r.URL.Path, "/debug/")
	case http.MethodPost:
		return r.URL.Path == "/explain"
	}
	return false
}

// isPage is for the paths of the admin API that need no token: the page before anyone
// has logged in, which holds no data.
func isPage(r *http.Request) bool {
	return r.Method == http.MethodGet && (r.URL.Path == "/" || strings.HasPrefix(r.URL.Path, "/page/"))
}

// refuseAdmin answers a request that is not let in, in the shape of the API's errors.
func refuseAdmin(w http.ResponseWriter, status int, code, message string) {
	kind := "permission_error"
	if status == http.StatusUnauthorized {
		kind = "invalid_request_error"
	}
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("X-Content-Type-Options", "nosniff")
	w.WriteHeader(status)
	// A client that does not take the answer needs none.
	_ = json.NewEncoder(w).Encode(map[string]any{"error": map[string]any{"message": message, "type": kind, "param": nil, "code": code}})
}

// hostOf is a Host header without its port.
func hostOf(host string) string {
	if name, _, err := net.SplitHostPort(host); err == nil {
		return name
	}
	return strings.Trim(host, "[]")
}

// plainHost is a host in the one spelling that is compared.
func plainHost(host string) string { return strings.ToLower(strings.TrimSuffix(host, ".")) }

// checkTokens refuses a token for reading where everybody may read without one.
func (f *frontSettings) checkTokens() error {
	if f.adminReadToken != "" && f.adminToken == "" {
		return errors.New("admin_read_token_file: without --admin-token-file the admin API asks for no token: want both")
	}
	return nil
}
