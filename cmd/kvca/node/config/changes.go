package config

import (
	"cmp"
	"fmt"
	"log/slog"
	"slices"
	"strings"

	"kvca/state"
)

// Changes are the options that a reload changes.
type Changes []change

// change is one changed option.
type change struct {
	option   *Option
	was, now []string
}

func (d change) String() string {
	gone := without(d.was, d.now)
	come := without(d.now, d.was)
	show := func(list []string) string {
		if len(list) == 0 {
			return "none"
		}
		return maskCredentials(strings.Join(list, " "))
	}
	return fmt.Sprintf("%s: %s -> %s", d.option.key(), show(gone), show(come))
}

// without returns the values of list that other lacks, or all of them if only the order differs.
func without(list, other []string) []string {
	others := make(map[string]bool, len(other))
	for _, v := range other {
		others[v] = true
	}
	rest := slices.DeleteFunc(slices.Clone(list), func(v string) bool { return others[v] })
	if len(rest) == 0 && len(list) == len(other) {
		return list
	}
	return rest
}

// differences lists the options that have other values in next.
func (s *Settings) differences(next *Settings) (list Changes) {
	for _, o := range Options() {
		if was, now := textsOf(s.given[o.key()]), textsOf(next.given[o.key()]); !slices.Equal(was, now) {
			list = append(list, change{o, was, now})
		}
	}
	return list
}

func (list Changes) String() string {
	texts := make([]string, len(list))
	for i, d := range list {
		texts[i] = d.String()
	}
	return strings.Join(texts, "; ")
}

// checkEmptied rejects a file or list that has become blank. A full disk or a failed template does
// that, and applying it would remove backends.
func (s *Settings) checkEmptied(next *Settings) error {
	if next.file.empty && !s.file.empty {
		return fmt.Errorf("%s has become empty: restore its settings, or write {} for the defaults", next.file.name)
	}
	for _, key := range next.file.bare {
		if len(s.given[key]) > 0 && len(next.given[key]) == 0 {
			return fmt.Errorf("%s: %s has become empty: restore its elements, or write [] for none", next.file.name, key)
		}
	}
	return nil
}

// Touches reports whether an option has changed whose name begins with prefix.
func (list Changes) Touches(prefix string) bool {
	return slices.ContainsFunc(list, func(d change) bool { return strings.HasPrefix(d.option.Name, prefix) })
}

// Keys returns the changed options as a file spells them.
func (list Changes) Keys() (keys []string) {
	for _, d := range list {
		keys = append(keys, d.option.key())
	}
	return keys
}

// RestartError is for valid settings that only a restart can put in effect.
type RestartError struct {
	// NeedRestart are the changes that a reload can't make. HeldBack are the other changes of the
	// same edit, which wait with them.
	NeedRestart, HeldBack Changes
	// DropsKeys says that the settings have lost their keys file, so that a restart would let every
	// client in.
	DropsKeys bool
}

func (e *RestartError) Error() string {
	text := fmt.Sprintf("these settings take effect only after a restart, so the whole edit is postponed: %s", e.NeedRestart)
	if e.DropsKeys {
		text += "; restore keys_file, unless you want to serve every client without a key"
	}
	return text
}

// Changes lists what differs in next. It returns an error if next can't be applied to a
// running node: a *RestartError, or another one if the file was emptied.
func (s *Settings) Changes(next *Settings) (Changes, error) {
	if err := s.checkEmptied(next); err != nil {
		return nil, err
	}
	list := s.differences(next)
	restart := &RestartError{DropsKeys: s.Access.KeysFile != "" && next.Access.KeysFile == ""}
	opensGossip := s.Cluster.Gossip == "" || s.Cluster.AgentsOnly // a first --join does
	for _, d := range list {
		if !d.option.Reloadable || restart.DropsKeys && d.option.Name == "keys-file" || opensGossip && d.option.Name == "join" {
			restart.NeedRestart = append(restart.NeedRestart, d)
		} else {
			restart.HeldBack = append(restart.HeldBack, d)
		}
	}
	if len(restart.NeedRestart) > 0 {
		return nil, restart
	}
	return list, nil
}

// StillIn returns the changes that a later version of the file has too, or nil if none of them
// needs a restart. e may be nil.
func (e *RestartError) StillIn(later *RestartError) *RestartError {
	if e == nil {
		return nil
	}
	common := func(earlier, later Changes) Changes {
		return slices.DeleteFunc(slices.Clone(later), func(d change) bool {
			return !slices.ContainsFunc(earlier, func(other change) bool { return other.option.Name == d.option.Name && slices.Equal(other.now, d.now) })
		})
	}
	left := &RestartError{NeedRestart: common(e.NeedRestart, later.NeedRestart), HeldBack: common(e.HeldBack, later.HeldBack), DropsKeys: later.DropsKeys}
	if len(left.NeedRestart) == 0 {
		return nil
	}
	return left
}

// Without returns sources whose file has the running values in place of some changes.
func (src Sources) Without(e *RestartError, running *Settings) Sources {
	src.kept = make(map[string]sourceValues)
	for _, key := range slices.Concat(e.NeedRestart, e.HeldBack).Keys() {
		src.kept[key] = sourceValues{}
		if from := running.origins[key]; from.position == running.file.name {
			src.kept[key] = sourceValues{from, running.given[key]}
		}
	}
	return src
}

// NeedsRestart reports whether a node with these settings must restart for another value of an
// option: the option does not reload, there is no file, or a flag or variable overrides the file.
// It is false for a name that is not an option.
func (s *Settings) NeedsRestart(name string) bool {
	o := optionOf(Options(), strings.ReplaceAll(name, "-", "_"))
	if o == nil {
		return false
	}
	if s.learned.Source != "" && o.IsLearned() && !s.hasOwnValue(o) {
		return false // it changes at the source
	}
	from := cmp.Or(s.origins[o.key()], byDefault)
	return !o.Reloadable || s.file.name == "" || from != byDefault && from.position != s.file.name
}

// WarnIfFileGrew logs a warning if the configuration file has come close to its size limit
// since before was read.
func (s *Settings) WarnIfFileGrew(before *Settings, log *slog.Logger) {
	if state.NearBound(before.file.bytes, s.file.bytes, maxFileBytes) {
		log.Warn("configuration file is near its size limit: move the backends to --discover file:PATH",
			"file", s.file.name, "bytes", s.file.bytes, "most", maxFileBytes)
	}
}
