package state

import (
	"fmt"
	"strings"
)

// MaxBackendID bounds a backend's id, in bytes.
const MaxBackendID = 128

// backendIDPunctuation are the characters allowed in an id besides letters and digits. The last
// ones serve the default id, host:port, where an IPv6 address has brackets and may have a %zone.
const backendIDPunctuation = "._-:@[]%"

var errBackendID = fmt.Errorf("want 1 to %d letters of a-z and A-Z, digits, and . _ - : @ [ ] %%, and neither . nor .. alone, such as gpu-1", MaxBackendID)

// CheckBackendID validates a backend's id. Ids appear in admin API paths, in flags and lists
// (between = and commas, where * can mean all backends), in metric labels, in logs and on
// terminals. So they may only use characters that have no special meaning in any of these.
//
// Every id from outside is checked: from the configuration, from discovery and from peers.
func CheckBackendID(id string) error {
	if id == "" || id == "." || id == ".." || len(id) > MaxBackendID {
		return errBackendID
	}
	for i := range len(id) {
		if c := id[i]; c-'0' > 9 && (c|0x20)-'a' > 25 && strings.IndexByte(backendIDPunctuation, c) < 0 {
			return errBackendID
		}
	}
	return nil
}
