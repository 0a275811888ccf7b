package node

import (
	"context"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"slices"
	"strings"
	"time"

	"kvca/cluster/member"
	"kvca/cmd/kvca/node/keysync"
	"kvca/proxy/request/apierror"
	"kvca/proxy/tenant"
)

// KeyList is the body of /keys.
type KeyList struct {
	Keys []UsedKey `json:"keys"`
	// KnownSince is when the youngest node has started. An earlier use may have been forgotten.
	KnownSince time.Time `json:"known_since"`
	// MissingNodes have not told their uses.
	MissingNodes []string `json:"missing_nodes,omitempty"`
}

// UsedKey is a key that is in force, with its last use on any node.
type UsedKey struct {
	tenant.ListedKey
	LastUsed time.Time `json:"last_used,omitzero"`
}

// keysAPI implements admin.KeyHandlers.
type keysAPI struct{ *Node }

// List answers GET /keys. ?tenant=NAME selects one tenant's.
func (n keysAPI) List(w http.ResponseWriter, r *http.Request) {
	uses, wanted := n.observers.history.KeyUses(r.Context()), r.URL.Query().Get("tenant")
	list := KeyList{Keys: []UsedKey{}, KnownSince: uses.KnownSince, MissingNodes: uses.MissingNodes}
	if tenants := n.tenants(); tenants != nil {
		for _, k := range tenants.Keys(n.reporter.digestSecret()) {
			if wanted == "" || wanted == k.Tenant {
				list.Keys = append(list.Keys, UsedKey{k, uses.Last[k.Fingerprint]})
			}
		}
	}
	w.Header().Set("Content-Type", "application/json")
	w.Header().Set("Cache-Control", "no-store")
	_ = json.NewEncoder(w).Encode(list) // a failed write means that the client is gone
}

// KeyRequest is the body of POST /keys.
type KeyRequest struct {
	Tenant string `json:"tenant"`
	// Hash is that of a key which the caller has made. Without it the node makes one.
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
	cannotSave = "No node can save a new key, so it would be lost when all nodes stop. Start a node with --state-dir, " +
		"or correct the state_fault that kvca status shows, or add the key to a file with kvca key --keys-file."
)

// Create answers POST /keys.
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
	if n.refuseNewKey(w, hash, value.Tenant) {
		return
	}
	confirmation := n.keys.AddKey(r.Context(), hash, value.String())
	if len(confirmation.Saved) == 0 { // the disk has filled up meanwhile, or the peer that saves has gone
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
func (n keysAPI) refuseNewKey(w http.ResponseWriter, hash, name string) bool {
	switch names := n.keys.directory.NamesWithKeys(); {
	case n.keys.IsEmpty():
		apierror.WriteAdmin(w, http.StatusNotFound, "tenant_not_found", "The cluster has no tenants that a command can change. Add one to a keys file, "+
			"as with kvca key --keys-file FILE --tenant NAME. During an upgrade, upgrade a node with a keys file first.")
	case !slices.Contains(names, name):
		hint := ""
		if similar := tenant.SimilarNames(name, names); len(similar) > 0 {
			hint = " Similar names: " + strings.Join(similar, ", ") + "."
		}
		apierror.WriteAdmin(w, http.StatusNotFound, "tenant_not_found",
			fmt.Sprintf("There is no tenant %.80q that can have keys.%s To add a tenant, edit the keys file of any node.", name, hint))
	case n.keys.Keys()[hash] != "":
		apierror.WriteAdmin(w, http.StatusConflict, "key_exists", "The cluster has that key already, or has revoked it. Create a new one.")
	case n.keys.directory.KeyCount() >= tenant.MaxKeys:
		apierror.WriteAdmin(w, http.StatusConflict, "too_many_keys", fmt.Sprintf("The cluster has %d keys already. Revoke some first.", tenant.MaxKeys))
	case !n.keys.CanSave():
		apierror.WriteAdmin(w, http.StatusConflict, "key_not_saved", cannotSave)
	default:
		return false
	}
	return true
}

// Revoke answers DELETE /keys/{key}, where key is a fingerprint or a hash. It may be repeated, to see which nodes have confirmed it.
func (n keysAPI) Revoke(w http.ResponseWriter, r *http.Request) {
	n.changeKey(w, r, "key revoked", n.keys.Revoke)
}

// Restore answers POST /keys/{key}/restore.
func (n keysAPI) Restore(w http.ResponseWriter, r *http.Request) {
	n.changeKey(w, r, "key restored", n.keys.Restore)
}

// changeKey changes the key that the path names, and logs that with a message.
func (n keysAPI) changeKey(w http.ResponseWriter, r *http.Request, message string, change func(context.Context, string) keysync.Confirmation) {
	name := strings.ToLower(r.PathValue("key"))
	var hashes []string
	all := n.keys.Keys()
	for hash := range all {
		if hash == name || tenant.FingerprintOf(hash, n.reporter.digestSecret()) == name {
			hashes = append(hashes, hash)
		}
	}
	switch len(hashes) {
	case 0: // the message omits the name, which may be a key
		apierror.WriteAdmin(w, http.StatusNotFound, "key_not_found", "The cluster has no such key. kvca key list shows the fingerprints of all keys.")
	case 1:
		value, _ := tenant.ReadKeyValue(all[hashes[0]]) // a key of a later release can be revoked too
		apierror.WriteJSON(w, http.StatusOK, n.reportChange(message, r, hashes[0], value, change(r.Context(), hashes[0])))
	default:
		for i, hash := range hashes {
			hashes[i] = hash + " " + all[hash]
		}
		apierror.WriteAdmin(w, http.StatusConflict, "ambiguous_key", "Several keys have that fingerprint. Specify one by its hash: "+strings.Join(hashes, ", "))
	}
}

// reportChange logs a change, and describes it for the response. Dead members count as unconfirmed, since they may only be cut off.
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
