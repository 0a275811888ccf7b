package state

import (
	"fmt"
	"regexp"
)

// groupName is the form of a Kubernetes label's value, from which a group may come.
var groupName = regexp.MustCompile(`^[A-Za-z0-9][A-Za-z0-9._-]{0,62}$`)

// CheckGroupName returns an error unless a text can name a group of backends.
func CheckGroupName(name string) error {
	if groupName.MatchString(name) {
		return nil
	}
	return fmt.Errorf("%.80q is not a valid group name: want 1 to 63 letters, digits and . _ -, beginning with a letter or digit", name)
}
