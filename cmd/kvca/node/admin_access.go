package node

import (
	"encoding/json"
	"net"
	"net/http"
	"net/netip"
	"os"
	"strings"

	"kvca/cmd/kvca/node/config"
	"kvca/proxy"
	"kvca/proxy/admin"
)

// guardByToken requires a bearer token: all permits everything, reading only reads.
func guardByToken(h http.Handler, all, reading func(token string) bool) http.Handler {
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		token, bearer := strings.CutPrefix(r.Header.Get("Authorization"), "Bearer ")
		switch level := admin.LevelOf(r); {
		case level == admin.Public, bearer && all(token):
			h.ServeHTTP(w, r)
		case !bearer || !reading(token):
			w.Header().Set("WWW-Authenticate", `Bearer realm="kvca admin"`)
			refuseAdmin(w, http.StatusUnauthorized, "invalid_admin_token", "The admin API requires a token: Authorization: Bearer TOKEN.")
		case level > admin.Read:
			refuseAdmin(w, http.StatusForbidden, "admin_read_only", "This token is read-only: changes, profiles and /config need the token of --admin-token-file.")
		default:
			h.ServeHTTP(w, proxy.WithReadOnlyAccess(r))
		}
	})
}

// guardByAddress protects an admin API without a token, served at the address at. Other hosts get
// only status, or under --admin-open all that is read-only. A request that a proxy has forwarded
// counts as another host's. The Host header is checked against DNS rebinding.
func guardByAddress(h http.Handler, s *config.Settings, at string) http.Handler {
	names := allowedHosts{local: config.IsLoopback(at), known: make(map[string]bool)}
	host, _ := os.Hostname() //nolint:errcheck // a host without a name has none to permit
	for _, name := range append([]string{"localhost", host, s.Proxy.Node, s.Cluster.Advertise}, s.Access.AdminNames...) {
		names.known[config.CanonicalHost(name)] = true
	}
	return http.HandlerFunc(func(w http.ResponseWriter, r *http.Request) {
		isLocal, note := config.IsLoopback(r.RemoteAddr), ""
		if sign := signOfProxy(r); isLocal && sign != "" {
			isLocal = false
			note = " This request is treated as coming from another host, because " + sign + " shows that a proxy has forwarded it."
		}
		switch level := admin.LevelOf(r); {
		case r.URL.Path != "/metrics" && !names.permit(r):
			refuseAdmin(w, http.StatusForbidden, "foreign_host", "This admin API has no token and the request's Host is not a name of this host: use an address or localhost, or set --admin-name NAME or --admin-token-file.")
		case isLocal:
			h.ServeHTTP(w, r)
		case level > admin.Read:
			refuseAdmin(w, http.StatusForbidden, "admin_read_only", "This admin API has no token, so other hosts can't make changes, or get recordings, profiles, /config or /keys: set --admin-token-file, or send this from the node's own host to 127.0.0.1 or localhost."+note)
		case !s.Access.AdminOpen && level > admin.Status:
			refuseAdmin(w, http.StatusForbidden, "admin_status_only", "This admin API has no token, so other hosts get only probes, metrics and status: set --admin-token-file or --admin-open, or send this from the node's own host to 127.0.0.1 or localhost."+note)
		case !s.Access.AdminOpen:
			h.ServeHTTP(w, proxy.WithStatusAccess(r))
		default:
			h.ServeHTTP(w, proxy.WithReadOnlyAccess(r))
		}
	})
}

// allowedHosts are the Host names that an admin API without a token accepts.
type allowedHosts struct {
	local bool            // the API listens on loopback
	known map[string]bool // by CanonicalHost
}

// permit reports whether a request names this node. The TLS server name counts too, because a
// browser has verified it against the certificate.
func (n *allowedHosts) permit(r *http.Request) bool {
	host := config.CanonicalHost(hostOf(r.Host))
	if ip, err := netip.ParseAddr(host); err == nil {
		return !n.local || ip.Unmap().IsLoopback() || n.known[host]
	}
	// Browsers always name a host.
	return host == "" || n.known[host] || r.TLS != nil && host == config.CanonicalHost(r.TLS.ServerName)
}

// refuseAdmin writes an access error in the admin API's format.
func refuseAdmin(w http.ResponseWriter, status int, code, message string) {
	kind := "permission_error"
	if status != http.StatusForbidden {
		kind = "invalid_request_error"
	}
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("X-Content-Type-Options", "nosniff")
	w.WriteHeader(status)
	// A failed write means that the client is gone.
	_ = json.NewEncoder(w).Encode(map[string]any{"error": map[string]any{"message": message, "type": kind, "param": nil, "code": code}})
}

// hostOf is a Host header without its port.
func hostOf(host string) string {
	if name, _, err := net.SplitHostPort(host); err == nil {
		return name
	}
	return strings.Trim(host, "[]")
}
