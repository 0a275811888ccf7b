package config

import (
	"cmp"
	"fmt"
	"io"
	"regexp"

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
