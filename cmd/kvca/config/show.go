package config

import (
	"fmt"
	"io"
	"regexp"

	"kvca/proxy/document"
)

// lineInForce is one setting as a line of a configuration file, with its origin as a comment.
// One that has no value is a comment as a whole.
func (s *Settings) lineInForce(o *Option, from origin) string {
	key, items := o.key(), s.given[o.key()]
	value := document.Value{Kind: document.Sequence, List: items}.String()
	if !o.Repeats && len(items) > 0 {
		value = items[0].String()
	}
	value = withoutPasswords(value)
	if from != byDefault {
		return fmt.Sprintf("%s: %s  # %v", key, value, from)
	}
	derived, why := s.derived(key)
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

// derived is what a setting that was not given has by the host or by other settings, and
// why; "" for one that has a fixed default.
func (s *Settings) derived(key string) (value, why string) {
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

// withoutPasswords masks who is named before the host of a URL.
func withoutPasswords(text string) string { return userInfo.ReplaceAllString(text, "://xxxxx@") }

// Show writes the settings as a configuration file, a line each, with their origins.
func (s *Settings) Show(w io.Writer, changed bool) error {
	for _, o := range Options() {
		from, known := s.origins[o.key()]
		if !known {
			from = byDefault
		}
		if changed && from == byDefault {
			continue
		}
		if _, err := fmt.Fprintln(w, s.lineInForce(o, from)); err != nil {
			return err
		}
	}
	return nil
}
