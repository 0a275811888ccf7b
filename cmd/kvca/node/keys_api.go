package node

import (
	"encoding/json"
	"errors"
	"fmt"
	"maps"
	"net/http"
	"slices"
	"strings"
	"time"

	"kvca/cluster/member"
	"kvca/cmd/kvca/node/keysync"
	"kvca/proxy/request/apierror"
	"kvca/proxy/tenant"
	"kvca/state/keyring"
)

// KeyList is the body of /keys.
type KeyList struct {
	Keys []UsedKey `json:"keys"`
	// KnownSince is when the youngest node started. An earlier use may have been forgotten.
	KnownSince time.Time `json:"known_since"`
	// MissingNodes have not reported their key uses.
	MissingNodes []string `json:"missing_nodes,omitempty"`
}

// UsedKey is a key that is in effect, with its last use on any node.
type UsedKey struct {
	tenant.ListedKey
	LastUsed time.Time `json:"last_used,omitzero"`
}

// keysAPI implements admin.KeyHandlers.
type keysAPI struct{ *Node }

// List serves GET /keys. ?tenant=NAME selects one tenant's, and ?revoked=true the revoked ones.
func (n keysAPI) List(w http.ResponseWriter, r *http.Request) {
	uses, wanted := n.observers.history.KeyUses(r.Context()), r.URL.Query().Get("tenant")
	list := KeyList{Keys: []UsedKey{}, KnownSince: uses.KnownSince, MissingNodes: uses.MissingNodes}
	keys := n.keys.directory.Keys(n.reporter.digestSecret())
	if r.URL.Query().Get("revoked") == "true" {
		keys = tenant.ListKeys(maps.Collect(n.keys.RevokedKeys), n.reporter.digestSecret())
	}
	for _, k := range keys {
		if wanted == "" || wanted == k.Tenant {
			list.Keys = append(list.Keys, UsedKey{k, uses.Last[k.Fingerprint]})
		}
	}
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("Cache-Control", "no-store")
	_ = json.NewEncoder(w).Encode(list) // a failed write means that the client is gone
}

// Export serves GET /keys-file with a keys file.
func (n keysAPI) Export(w http.ResponseWriter, _ *http.Request) {
	anonymous, _ := tenant.ReadKeyValue(n.keys.Key(keyring.Anonymous)) // it may be missing
	file := n.keys.directory.ExportFile(anonymous.Tenant)
	if len(file) == 0 {
		apierror.WriteAdmin(w, http.StatusNotFound, "tenant_not_found", "The cluster has no tenants.")
		return
	}
	w.Header().Set("Content-Type", "application/yaml")
	w.Header().Set("Cache-Control", "no-store")
	_, _ = w.Write(file) // a failed write means that the client is gone
}

// KeyRequest is the body of POST /keys.
type KeyRequest struct {
	Tenant string `json:"tenant"`
	// Hash is the hash of a key which the caller has made. Without it the node makes one.
	Hash string `json:"hash,omitempty"`
	Note string `json:"note,omitempty"`
	// Expires is a day or a time, as in the keys file.
	Expires string `json:"expires,omitempty"`
}

// KeyChange is the response to the creation, revocation or restoration of a key.
type KeyChange struct {
	// Key is set only if the node has made it.
	Key         string `json:"key,omitempty"`
	Tenant      string `json:"tenant"`
	Fingerprint string `json:"fingerprint"`
	Note        string `json:"note,omitempty"`
	keysync.Confirmation
}

const (
	maxKeyRequestBytes = 4 << 10
	// cannotSave is why no key is created.
	cannotSave = "No node can save a new key, so it would be lost when all nodes stop. " + saveAdvice + " Or add the key to a file with kvca key --keys-file."
	saveAdvice = "Correct the state_fault that kvca status shows, or give a node a --state-dir that it can write."
)

// Create serves POST /keys.
func (n keysAPI) Create(w http.ResponseWriter, r *http.Request) {
	var request KeyRequest
	decoder := json.NewDecoder(http.MaxBytesReader(w, r.Body, maxKeyRequestBytes))
	decoder.DisallowUnknownFields()
	if err := decoder.Decode(&request); err != nil {
		e := apierror.FromDecoder(err, `{"tenant","note","expires"}`)
		apierror.WriteAdmin(w, e.Status, e.Code, e.Message)
		return
	}
	var plain string
	if request.Hash == "" {
		plain, request.Hash = tenant.NewKey()
	}
	hash, value, err := readKeyRequest(request)
	if err != nil {
		apierror.WriteAdmin(w, http.StatusBadRequest, "invalid_key", err.Error())
		return
	}
	working, expired := n.keys.directory.CountKeys()
	if n.refuseNewKey(w, hash, value.Tenant, working) {
		return
	}
	if working+len(expired) >= tenant.MaxKeys && len(expired) > 0 {
		n.keys.RevokeUnlisted(expired) // the keyring bounds the revoked keys
	}
	confirmation := n.keys.AddKey(r.Context(), hash, value.String())
	// The disk has filled up meanwhile, or the peer that saves has left.
	if len(confirmation.Saved) == 0 {
		n.keys.Revoke(r.Context(), hash)
		apierror.WriteAdmin(w, http.StatusConflict, "key_not_saved", cannotSave)
		return
	}
	change := n.reportChange("key created", r, hash, value, confirmation)
	change.Key = plain
	w.Header().Set("Cache-Control", "no-store")
	apierror.WriteJSON(w, http.StatusCreated, change)
}

func readKeyRequest(request KeyRequest) (hash string, value tenant.KeyValue, err error) {
	if hash, err = tenant.CanonicalHash(request.Hash); err != nil {
		return "", value, errors.New("hash: want sha256: and 64 hex digits, or leave it out for a new key")
	}
	if err := tenant.CheckNote(request.Note); err != nil {
		return "", value, fmt.Errorf("note: %w", err)
	}
	expires, err := tenant.ParseExpiry(request.Expires)
	if err != nil {
		return "", value, fmt.Errorf("expires %w", err)
	}
	if !expires.IsZero() && expires.Before(time.Now()) {
		return "", value, errors.New("expires is in the past, so the key would never work")
	}
	return hash, tenant.NewKeyValue(request.Tenant, expires, request.Note), nil
}

// refuseNewKey writes an error, and returns true, if a tenant can't get a key.
func (n keysAPI) refuseNewKey(w http.ResponseWriter, hash, name string, working int) bool {
	switch names := n.keys.directory.NamesWithKeys(); {
	case n.keys.IsEmpty():
		apierror.WriteAdmin(w, http.StatusNotFound, "tenant_not_found", "The cluster has no tenants that a command can change. Add one to a keys file, "+
			"as with kvca key --keys-file FILE --tenant NAME.")
	case !slices.Contains(names, name):
		hint := ""
		if similar := tenant.SimilarNames(name, names); len(similar) > 0 {
			hint = " Similar names: " + strings.Join(similar, ", ") + "."
		}
		apierror.WriteAdmin(w, http.StatusNotFound, "tenant_not_found",
			fmt.Sprintf("There is no tenant %.80q that can have keys.%s To add a tenant, or to bring back a deleted one, add it to the keys file of any node.", name, hint))
	case n.keys.Key(hash) != "":
		apierror.WriteAdmin(w, http.StatusConflict, "key_exists", "The cluster has that key already, or has revoked it. Create a new one.")
	case working >= tenant.MaxKeys:
		apierror.WriteAdmin(w, http.StatusConflict, "too_many_keys", fmt.Sprintf("The cluster has %d working keys already. Revoke some first.", tenant.MaxKeys))
	case !n.keys.CanSave():
		apierror.WriteAdmin(w, http.StatusConflict, "key_not_saved", cannotSave)
	default:
		return false
	}
	return true
}

// Revoke serves DELETE /keys/{key}. It may be repeated, to see which nodes have confirmed it.
func (n keysAPI) Revoke(w http.ResponseWriter, r *http.Request) {
	if hash := n.findKey(w, r, n.keys.directory.ActiveKeysNamed, n.revokedKeysNamed); hash != "" {
		n.answerChange(w, r, "revoked", hash, n.keys.Revoke(r.Context(), hash))
	}
}

// Restore serves POST /keys/{key}/restore.
func (n keysAPI) Restore(w http.ResponseWriter, r *http.Request) {
	hash := n.findKey(w, r, n.revokedKeysNamed, n.keys.directory.ActiveKeysNamed)
	if hash == "" {
		return
	}
	if value, _ := tenant.ReadKeyValue(n.keys.Key(hash)); n.keys.directory.Roster().Named(value.Tenant) == nil {
		apierror.WriteAdmin(w, http.StatusNotFound, "tenant_not_found", fmt.Sprintf("The key's tenant %.80q was deleted. Add it to a keys file first.", value.Tenant))
		return
	}
	n.answerChange(w, r, "restored", hash, n.keys.Restore(r.Context(), hash))
}

// findKey returns the hash of the key that the path names by its hash or a tenant.KeyName. The
// first search that finds any key decides. It writes an error, and returns "", unless that finds
// just one.
func (n keysAPI) findKey(w http.ResponseWriter, r *http.Request, searches ...func(*tenant.KeyName) []string) string {
	if hash := strings.ToLower(r.PathValue("key")); n.keys.Key(hash) != "" {
		return hash
	}
	for _, search := range searches {
		switch hashes := search(tenant.NewKeyName(r.PathValue("key"), n.reporter.digestSecret())); {
		case len(hashes) == 1:
			return hashes[0]
		case len(hashes) > 1:
			apierror.WriteAdmin(w, http.StatusConflict, "ambiguous_key", n.describeAmbiguity(hashes))
			return ""
		}
	}
	// The message omits the name, which may be a key.
	apierror.WriteAdmin(w, http.StatusNotFound, "key_not_found", "The cluster has no such key. kvca key list shows the fingerprints and notes, with --revoked for revoked keys.")
	return ""
}

// revokedKeysNamed reads the notes only if no fingerprint fits, since parsing them takes longer.
func (n keysAPI) revokedKeysNamed(name *tenant.KeyName) (hashes []string) {
	for hash := range n.keys.RevokedKeys {
		if name.IsFingerprintOf(hash) {
			hashes = append(hashes, hash)
		}
	}
	if len(hashes) > 0 {
		return hashes
	}
	for hash, text := range n.keys.RevokedKeys {
		if value, _ := tenant.ReadKeyValue(text); name.IsNote(value.Note) {
			hashes = append(hashes, hash)
		}
	}
	return hashes
}

func (n keysAPI) describeAmbiguity(hashes []string) string {
	const mostShown = 10
	slices.Sort(hashes)
	var choices []string
	for _, hash := range hashes[:min(len(hashes), mostShown)] {
		value, _ := tenant.ReadKeyValue(n.keys.Key(hash))
		choices = append(choices, fmt.Sprintf("%s of the tenant %s (%s)", tenant.FingerprintOf(hash, n.reporter.digestSecret()), value.Tenant, hash))
	}
	return fmt.Sprintf("%d keys have that note or fingerprint, and none was changed. Specify one by its fingerprint or hash: %s.", len(hashes), strings.Join(choices, ", "))
}

// answerChange responds that a key was revoked or restored. That is an error if no node has saved
// it.
func (n keysAPI) answerChange(w http.ResponseWriter, r *http.Request, participle, hash string, c keysync.Confirmation) {
	value, _ := tenant.ReadKeyValue(n.keys.Key(hash)) // a key of a later release can be revoked too
	change := n.reportChange("key "+participle, r, hash, value, c)
	if len(c.Saved) > 0 {
		apierror.WriteJSON(w, http.StatusOK, change)
		return
	}
	apierror.WriteAdmin(w, http.StatusConflict, "key_not_saved", fmt.Sprintf(
		"The key %s is %s on %s, but no node could save that, so it is forgotten when all nodes stop. Make the same change in all keys files. %s",
		change.Fingerprint, participle, strings.Join(c.Confirmed, ", "), saveAdvice))
}

// reportChange logs a change, and describes it for the response. Dead members count as unconfirmed,
// since they may only be cut off.
func (n keysAPI) reportChange(message string, r *http.Request, hash string, value tenant.KeyValue, c keysync.Confirmation) KeyChange {
	for _, m := range n.ClusterStatus().Members {
		if m.State == member.Dead.String() && !slices.Contains(c.Unconfirmed, m.Name) {
			c.Unconfirmed = append(c.Unconfirmed, m.Name)
		}
	}
	change := KeyChange{Tenant: value.Tenant, Fingerprint: tenant.FingerprintOf(hash, n.reporter.digestSecret()), Note: value.Note, Confirmation: c}
	n.log.Info(message, "tenant", value.Tenant, "key", change.Fingerprint, "note", value.Note, "expires", value.Expires, "by", r.RemoteAddr,
		"confirmed", strings.Join(c.Confirmed, " "), "unconfirmed", strings.Join(slices.Concat(c.Unconfirmed, c.Separate), " "))
	return change
}
