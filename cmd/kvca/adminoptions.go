package main

// adminOptions say who may use the admin API.
func adminOptions() []*option {
	return []*option{
		{
			name: "admin-token-file", value: "FILE", shown: "none",
			usage: "file with the token that the admin API asks for as a bearer token, but for /healthz and /readyz; without it only requests of this host may change anything; read again when it changes",
			set:   text(func(s *settings) *string { return &s.front.adminToken }, checkSecretFile),
		},
		{
			name: "admin-read-token-file", value: "FILE", shown: "none",
			usage: "file with a second token, which may only read, for Prometheus and dashboards; read again when it changes",
			set:   text(func(s *settings) *string { return &s.front.adminReadToken }, checkSecretFile),
		},
		{
			name: "admin-name", value: "NAME", repeats: true,
			usage: "further name that an admin API without a token is asked for under; addresses, localhost, the host's name, --node-name and --advertise are known",
			set: func(s *settings, v string) error {
				s.front.adminNames = append(s.front.adminNames, v)
				return checkHost(v)
			},
		},
	}
}

// warnOfOpenAddresses tells what the network may do at the admin API and at the listener
// for trusted clients, and which flag keeps it out.
func (s *settings) warnOfOpenAddresses() {
	f := &s.front
	switch {
	case s.admin == "" || isLoopback(s.admin) || f.adminTLS.clientCA != "":
	case f.adminToken == "":
		s.warn("the admin API has no token: whoever reaches %s can read the addresses of all backends and the traffic of all tenants; set --admin-token-file, or --admin 127.0.0.1:PORT", s.admin)
	case f.adminTLS.cert == "":
		s.warn("the admin API's token crosses the network unencrypted: whoever sees the traffic of %s can change backends with it; set --admin-tls-cert and --admin-tls-key", s.admin)
	}
	if f.trusted != "" && !isLoopback(f.trusted) && f.listenTLS.clientCA == "" {
		s.warn("whoever reaches %s, the address of --trusted-listen, is served without a key and without limits, and can steer engines; set --trusted-listen 127.0.0.1:PORT, or --tls-client-ca", f.trusted)
	}
}
