package config

import (
	"cmp"
	"fmt"
	"io"
	"maps"
	"regexp"
	"slices"

	"kvca/proxy/document"
)

// formatSetting formats a setting as a YAML line with its origin. An unset one is commented out.
func (s *Settings) formatSetting(o *Option, from origin) string {
	key, items := o.key(), s.given[o.key()]
	value := document.Value{Kind: document.Sequence, List: items}.String()
	if !o.Repeats && len(items) > 0 {
		value = items[0].String()
	}
	value = maskCredentials(value)
	if from != byDefault {
		return fmt.Sprintf("%s: %s  # %v", key, value, from)
	}
	derived, why := s.computedDefault(key)
	switch {
	case derived != "":
		return fmt.Sprintf("%s: %s  # default: %s", key, document.Value{Kind: document.Scalar, Text: derived}.String(), why)
	case o.isSwitch():
		return fmt.Sprintf("%s: %s  # default", key, o.DefaultText())
	case len(items) == 0 && !o.Repeats:
		return fmt.Sprintf("# %s: %s", key, o.DefaultText())
	}
	return fmt.Sprintf("%s: %s  # default", key, value)
}

// computedDefault returns a computed default and its reason, or "" if the default is fixed.
func (s *Settings) computedDefault(key string) (value, why string) {
	switch {
	case key == "node_name":
		return s.Proxy.Node, "the host's name"
	case key == "learn_backends" && s.LearnsBackends():
		return "true", "no backends are given"
	case key == "learn_backends":
		return "false", "backends are given"
	case key == "gossip" && s.Cluster.Gossip == "":
		return Off, "no setting asks for peers"
	}
	return "", ""
}

var userInfo = regexp.MustCompile(`://[^/@\s]*@`)

// maskCredentials masks the credentials in URLs.
func maskCredentials(text string) string { return userInfo.ReplaceAllString(text, "://xxxxx@") }

// Show writes the settings as a configuration file with their origins. If changed is set, it omits
// defaults.
func (s *Settings) Show(w io.Writer, changed bool) error {
	for _, o := range Options() {
		from := cmp.Or(s.origins[o.key()], byDefault)
		if changed && from == byDefault {
			continue
		}
		if _, err := fmt.Fprintln(w, s.formatSetting(o, from)); err != nil {
			return err
		}
	}
	return nil
}

// Overrides are what a running node goes by in place of its own settings.
type Overrides struct {
	// MaxActive is the value in force, and Leader the peer that has set it, or "" for none.
	MaxActive int
	Leader    string
	// Removed are the IDs of listed backends that an operator has removed.
	Removed []string
}

// ShowInForce is Show for a running node. An overruled setting has the value that applies, and a comment with the reason.
func (s *Settings) ShowInForce(w io.Writer, changed bool, o Overrides) error {
	shown := *s
	shown.given, shown.origins = maps.Clone(s.given), maps.Clone(s.origins)
	if o.Leader != "" && o.MaxActive != s.Proxy.MaxActive {
		shown.given["max_active"] = []document.Value{{Kind: document.Scalar, Text: FormatMaxActive(o.MaxActive)}}
		shown.origins["max_active"] = origin{place: fmt.Sprintf("the cluster's, from %s; it overrules %s (%v)", o.Leader, FormatMaxActive(s.Proxy.MaxActive), s.origins["max_active"])}
	}
	shown.given["backend"] = nil
	for i, entry := range s.given["backend"] { // each has made one of s.Backends
		if i >= len(s.Backends) || !slices.Contains(o.Removed, s.Backends[i].ID) {
			shown.given["backend"] = append(shown.given["backend"], entry)
		}
	}
	return shown.Show(w, changed)
}
