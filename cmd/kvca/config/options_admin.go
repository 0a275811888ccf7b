package config

import (
	"fmt"
	"net"
	"strings"

	"kvca/proxy/document"
	"kvca/proxy/filewatch"
)

// adminOptions control access to the admin API.
func (s *Settings) adminOptions() []*Option {
	return []*Option{
		newOption("admin-token-file", "file with the bearer token that the admin API requires, except for /healthz and /readyz; without it other hosts may only read; reloaded on change").
			text("FILE", &s.Access.AdminTokenFile, CheckSecretFile).defaultNote("none"),
		newOption("admin-read-token-file", "file with a second, read-only token for Prometheus and dashboards; reloaded on change").
			text("FILE", &s.Access.AdminReadTokenFile, CheckSecretFile).defaultNote("none"),
		newOption("admin-name", "extra host name that an admin API without a token answers to, besides addresses, localhost, the host name, --node-name and --advertise").
			list("NAME", appendTo(&s.Access.AdminNames, checked(checkHost))),
	}
}

// warnOpenListeners warns if the admin API or the trusted listener is unprotected on the network.
func (s *Settings) warnOpenListeners() {
	f := &s.Access
	switch {
	case s.Admin == "" || IsLoopback(s.Admin) || f.AdminTLS.ClientCA != "":
	case f.AdminTokenFile == "":
		s.warn("the admin API has no token: anyone who reaches %s can read the addresses of all backends and the traffic of all tenants; set --admin-token-file, or --admin 127.0.0.1:PORT", s.Admin)
	case f.AdminTLS.Cert == "":
		s.warn("the admin API's token crosses the network unencrypted: anyone who sees the traffic to %s can use it to change backends; set --admin-tls-cert and --admin-tls-key", s.Admin)
	}
	if f.TrustedListen != "" && !IsLoopback(f.TrustedListen) && f.ListenTLS.ClientCA == "" {
		s.warn("anyone who reaches %s, the address of --trusted-listen, is served without a key and without limits, and can steer engines; set --trusted-listen 127.0.0.1:PORT, or --tls-client-ca", f.TrustedListen)
	}
}

// minToken is the minimum length of an admin token in bytes.
const minToken = 16

// ParseAdminToken returns the token in a file's content, or an error if it is too short.
func ParseAdminToken(content []byte) ([]byte, error) {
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
	content, err := filewatch.ReadSetting(file, MaxKeyBytes)
	if err != nil {
		return nil, fmt.Errorf("%q %w", file, err)
	}
	token, err := ParseAdminToken(content)
	if err != nil {
		return nil, fmt.Errorf("%q: %w", file, err)
	}
	return token, nil
}

// AdminPort is the admin API's port where an address has none.
const AdminPort = "8081"

// setAdmin takes HOST:PORT or HOST, as the commands that call the admin API do. A number
// alone is a port without its colon, and is refused.
func (s *Settings) setAdmin(v string) error {
	host := strings.Trim(v, "[]")
	if net.ParseIP(host) != nil || checkHost(v) == nil && strings.Trim(v, "0123456789") != "" {
		v = net.JoinHostPort(host, AdminPort)
	}
	return store(&s.Admin, checked(checkAddress))(v)
}
