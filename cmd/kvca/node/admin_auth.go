package node

import (
	"crypto/sha256"
	"crypto/subtle"
	"encoding/json"
	"fmt"
	"net"
	"net/http"
	"net/netip"
	"os"
	"strings"
	"sync/atomic"

	"kvca/cmd/kvca/config"
)

// guard lets in whom the settings permit to use the admin API. Health checks pass before
// it.
func (n *Node) guard(h http.Handler) (http.Handler, error) {
	f := &n.settings.Access
	if f.AdminTokenFile == "" {
		if f.AdminTLS.ClientCA != "" {
			return h, nil // clients have shown a certificate
		}
		return guardByAddress(h, n.settings, n.front.of("admin").Addr().String()), nil
	}
	all, err := n.followToken("admin-token-file", f.AdminTokenFile)
	if err != nil {
		return nil, err
	}
	reading := func(string) bool { return false }
	if f.AdminReadTokenFile != "" {
		if reading, err = n.followToken("admin-read-token-file", f.AdminReadTokenFile); err != nil {
			return nil, err
		}
	}
	return guardByToken(h, all, reading), nil
}

// followToken reads a file with a token, and again when it changes. The function that it
// returns tells whether a text is that token.
func (n *Node) followToken(flag, file string) (is func(string) bool, err error) {
	var now atomic.Pointer[[sha256.Size]byte]
	follow, err := n.followFile(file, func(content []byte) error {
		token, err := config.ParseAdminToken(content)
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
func guardByAddress(h http.Handler, s *config.Settings, at string) http.Handler {
	names := ownNames{local: config.IsLoopback(at), known: make(map[string]bool)}
	host, _ := os.Hostname() //nolint:errcheck // a host without a name has none to permit
	for _, name := range append([]string{"localhost", host, s.Proxy.Node, s.Cluster.Advertise}, s.Access.AdminNames...) {
		names.known[config.CanonicalHost(name)] = true
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		switch {
		case r.URL.Path != "/metrics" && !names.permit(r):
			refuseAdmin(w, http.StatusForbidden, "foreign_host", "This admin API has no token and was asked for under another name than this host's: use an address or localhost, or set --admin-name NAME or --admin-token-file.")
		case !onlyReads(r) && !config.IsLoopback(r.RemoteAddr):
			refuseAdmin(w, http.StatusForbidden, "admin_read_only", "This admin API has no token, so from other hosts it may only be read: set --admin-token-file, or send this from the node's own host to 127.0.0.1 or localhost.")
		default:
			h.ServeHTTP(w, r)
		}
	})
}

// ownNames are the names that an admin API without a token answers to.
type ownNames struct {
	local bool            // only loopback addresses lead to it
	known map[string]bool // by CanonicalHost
}

// permit is whether a request was sent to a name of this node. Over TLS the name of the
// handshake is good too: a browser has held it against the certificate.
func (n *ownNames) permit(r *http.Request) bool {
	host := config.CanonicalHost(hostOf(r.Host))
	if ip, err := netip.ParseAddr(host); err == nil {
		return !n.local || ip.Unmap().IsLoopback() || n.known[host]
	}
	// Browsers always name a host.
	return host == "" || n.known[host] || r.TLS != nil && host == config.CanonicalHost(r.TLS.ServerName)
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
