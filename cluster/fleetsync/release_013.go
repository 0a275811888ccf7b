package fleetsync

import (
	"maps"
	"strconv"
)

// Release 0.13.0 reports two settings in an encoded form. Delete this file once upgrades from that release are no longer supported.
//
//   - Settings has a TTL of 10m in place of the default. MoreSettings has the true TTL under the same name.
//   - MoreSettings has a session wait of 0s for both 0 and auto. A second entry says which of the two is meant.
const (
	ttlSetting             = "ttl"
	sessionWaitSetting     = "session-wait"
	sessionWaitAutoSetting = "session-wait auto"
)

// moreSettingsFor013 returns MoreSettings in the form that a peer of release 0.13.0 compares with its own.
func (r *rosterFrame) moreSettingsFor013() map[string]string {
	if r.MoreSettings == nil {
		return nil
	}
	more := maps.Clone(r.MoreSettings)
	if ttl, ok := r.Settings[ttlSetting]; ok {
		more[ttlSetting] = ttl
	}
	if wait := more[sessionWaitSetting]; wait == "auto" || wait == "0s" {
		more[sessionWaitSetting] = "0s"
		more[sessionWaitAutoSetting] = strconv.FormatBool(wait == "auto")
	}
	return more
}

// convertSettingsFrom013 replaces the encoded settings in a roster of release 0.13.0 with their true values. It does not change the
// roster of a later release.
func (r *rosterFrame) convertSettingsFrom013() {
	if ttl, ok := r.MoreSettings[ttlSetting]; ok && r.Settings != nil {
		r.Settings[ttlSetting] = ttl
	}
	if r.MoreSettings[sessionWaitAutoSetting] == "true" {
		r.MoreSettings[sessionWaitSetting] = "auto"
	}
	delete(r.MoreSettings, ttlSetting)
	delete(r.MoreSettings, sessionWaitAutoSetting)
}
