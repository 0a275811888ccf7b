package config

import "slices"

// AdminAccess is what a command needs of a node's settings to call its admin API.
type AdminAccess struct {
	// Address is the HOST:PORT that the node binds.
	Address string
	// TokenFile and CertFile are empty for a node without a token or without TLS.
	TokenFile, CertFile string
}

// ReadAdminAccess reads only those settings. Commands are needed most while another line of the
// file is wrong, and their user may be unable to read the node's other secrets. The error is of
// type [Faults].
func ReadAdminAccess(src Sources) (AdminAccess, error) {
	keys := []string{"admin", "admin_token_file", "admin_tls_cert"}
	r := resolver{settings: newSettings()}
	table := r.settings.options()
	inFile, _, wrong := src.readFile(table)
	r.faults = slices.DeleteFunc(wrong, func(f fault) bool { return f.key != "" && !slices.Contains(keys, f.key) })
	for _, key := range keys {
		r.resolveOption(optionOf(table, key), &src, inFile)
	}
	s := r.settings
	return AdminAccess{Address: s.Admin, TokenFile: s.Access.AdminTokenFile, CertFile: s.Access.AdminTLS.Cert}, r.faults.Err()
}
