package main

import (
	"fmt"
	"regexp"

	"kvca/proxy/document"
)

// lineInForce is one setting as a line of a configuration file, with its origin as a comment.
// One that has no value is a comment as a whole.
func (s *settings) lineInForce(o *option, from origin) string {
	key, items := o.key(), s.given[o.key()]
	value := document.Value{Kind: document.Sequence, List: items}.String()
	if !o.repeats && len(items) > 0 {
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
		return fmt.Sprintf("%s: %s  # default", key, o.defaultText())
	case len(items) == 0 && !o.repeats:
		return fmt.Sprintf("# %s: %s", key, o.defaultText())
	}
	return fmt.Sprintf("%s: %s  # default", key, value)
}

// derived is what a setting that was not given has by the host or by other settings, and
// why; "" for one that has a fixed default.
func (s *settings) derived(key string) (value, why string) {
	switch {
	case key == "node_name":
		return s.proxy.Node, "the host's name"
	case key == "learn_backends" && s.learns():
		return "true", "no backends are given"
	case key == "learn_backends":
		return "false", "backends are given"
	case key == "gossip" && s.cluster.gossip == "":
		return off, "no setting asks for peers"
	}
	return "", ""
}

var userInfo = regexp.MustCompile(`://[^/@\s]*@`)

// withoutPasswords masks who is named before the host of a URL.
func withoutPasswords(text string) string { return userInfo.ReplaceAllString(text, "://xxxxx@") }
