package intake

import (
	"cmp"
	"crypto/sha256"
	"encoding/binary"
	"encoding/hex"
	"encoding/json"
	"slices"
	"strconv"
	"strings"

	"github.com/dchest/siphash"

	"kvca/internal/headers"
	"kvca/proxy/backend"
	"kvca/proxy/backend/bodyfilter"
	"kvca/proxy/request/stored"
	"kvca/state/cbr"
	"kvca/state/chain"
)

// saltHeader is a client's cache salt outside the body.
const saltHeader = "X-Cache-Salt"

// namespace turns the names that clients choose into names that no other tenant can produce.
// Engines keep things under such names, and know no tenants: vLLM uses the first image that had the
// uuid "image-1", whoever sent it. All nodes make the same names.
//
// The default hash key is public, so a tenant can compute another's names. That gains it nothing,
// since its own names pass through here too.
type namespace struct {
	key    chain.Key
	owner  string
	isSalt bool // the owner is a salt, not a tenant's name
}

// name returns 32 hex digits. It uses SHA-256, since SipHash is not collision-resistant once its
// key is known.
func (n namespace) name(text []byte) string {
	in := binary.LittleEndian.AppendUint64(make([]byte, 0, 256), n.key.K0)
	in = binary.LittleEndian.AppendUint64(in, n.key.K1)
	in = binary.AppendUvarint(strconv.AppendBool(in, n.isSalt), uint64(len(n.owner)))
	sum := sha256.Sum256(append(append(in, n.owner...), text...))
	return hex.EncodeToString(sum[:16])
}

// rename is name for a JSON value. All spellings of a string get the same name.
func (n namespace) rename(value []byte) []byte {
	var text string
	if json.Unmarshal(value, &text) == nil {
		value = []byte(text)
	}
	return []byte(`"` + n.name(value) + `"`)
}

func (call *Call) namespace() namespace {
	return namespace{key: call.Config.Key, owner: call.Caller.Name()}
}

// HasSalt reports whether the caller's prompts are isolated in the engines' caches.
func (call *Call) HasSalt() bool {
	t := call.Caller.Tenant
	return t != nil && (t.CacheSalt != "" || !call.Config.ShareCaches)
}

// IsKeptApart reports whether the caller is a tenant of a gateway whose tenants don't all share one
// cache.
func (call *Call) IsKeptApart() bool {
	return call.Caller.Tenant != nil && call.Env.Roster().KeepsApart(call.Config.ShareCaches)
}

// OwnsResponses reports whether the caller is a tenant whose stored responses others may not use.
func (call *Call) OwnsResponses() bool {
	return call.Caller.Tenant != nil && !call.Config.ShareResponses
}

// SharesBackend reports whether tenants that must not share a cache may use the backend.
func (call *Call) SharesBackend(b *backend.Backend) bool {
	return call.Env.Roster().KeepsApartAt(b.Reported().Models.Names(), call.Config.ShareCaches, call.Env.Allows)
}

// SigningSecret returns the secret for stored.Sign at a provider with an API key, which may be "".
func (call *Call) SigningSecret(providerKey string) string {
	return cmp.Or(providerKey, string(call.Config.DigestSecret))
}

// ChainKey returns the key for hashing the prompt's blocks. Where the body can't carry the tenant's
// salt, the key has the salt instead. So the router never mistakes one tenant's prompt for
// another's.
func (call *Call) ChainKey() chain.Key {
	key := call.Config.Key
	if !call.Client.Endpoint.AcceptsCacheSalt() && call.HasSalt() && call.IsKeptApart() {
		key.K0 = siphash.Hash(key.K0, key.K1, []byte(call.tenantSalt()))
	}
	return key
}

// CacheTag returns a body's cache salt as 32 hex digits, which are safe in the keys and file names
// of any KV store.
func (call *Call) CacheTag(salt string) string {
	return namespace{key: call.Config.Key, isSalt: true}.name([]byte(salt))
}

// AddedFields has the names of the fields that the gateway has added to a body, and that the client
// has not asked for. An unused entry is "". An engine that rejects such a field gets the request
// without it.
type AddedFields [2]string

const (
	addedSalt = iota
	addedResponseID
)

// vLLM rejects a salt that is longer than maxSaltLength, or has one of notInSalt.
const (
	maxSaltLength = 128
	notInSalt     = `@/\`
)

// tenantSalt is the salt of the keys file, or else one that follows from the tenant's name.
func (call *Call) tenantSalt() string {
	switch salt := call.Caller.Tenant.CacheSalt; {
	case salt == "":
		return call.namespace().name([]byte("cache salt"))
	case len(salt) > maxSaltLength || strings.ContainsAny(salt, notInSalt):
		return call.CacheTag(salt)
	default:
		return salt
	}
}

// saltRule gives a body the tenant's salt. A client's own salt is mixed with it, so that the users
// behind one key stay isolated.
func (call *Call) saltRule() bodyfilter.Rewrite {
	salts := namespace{key: call.Config.Key, owner: call.tenantSalt(), isSalt: true}
	rule := bodyfilter.Rewrite{Name: "cache_salt", To: func(own []byte) []byte {
		call.Caller.AddedFields[addedSalt] = ""
		return salts.rename(own)
	}}
	switch inHeader := headers.First(call.Client.Request.Header, saltHeader); {
	case !call.Client.Endpoint.AcceptsCacheSalt():
	case inHeader != "":
		rule.Default = salts.name([]byte(inHeader))
	default:
		rule.Default = salts.owner
		call.Caller.AddedFields[addedSalt] = "cache_salt"
	}
	return rule
}

// addTenantNames adds the rules that isolate a tenant from the others: its cache salt, the uuids of
// its media, and the id of its stored response.
func (call *Call) addTenantNames(rules *bodyfilter.Rules) {
	if call.HasSalt() {
		rules.Rewrite = append(rules.Rewrite, call.saltRule())
	}
	call.addUUIDRules(rules)
	// The engine stores the response under this id, from which any node can tell the tenant that
	// owns it.
	if call.Client.Endpoint.CBR == cbr.Responses {
		rules.Set = append(rules.Set, bodyfilter.Member{Name: "request_id", Value: stored.NewID(call.Config.Key, call.Caller.Name())})
		call.Caller.AddedFields[addedResponseID] = "request_id"
	}
}

// scoringInputs are the fields in which vLLM's score and rerank APIs take content parts.
var scoringInputs = []string{"query", "queries", "documents", "items", "text_1", "text_2", "data_1", "data_2"}

// addUUIDRules renames the uuid of each content part, under which vLLM caches media. A uuid
// anywhere else belongs to the prompt, as in a tool's arguments, a chat's documents or a template's
// arguments.
func (call *Call) addUUIDRules(rules *bodyfilter.Rules) {
	part := &bodyfilter.Rules{Rewrite: []bodyfilter.Rewrite{{Name: "uuid", To: call.namespace().rename}}}
	message := &bodyfilter.Rules{Within: []bodyfilter.Within{{Name: "content", Rules: part}, {Name: "output", Rules: part}}}
	rules.Within = append(rules.Within,
		bodyfilter.Within{Name: "messages", Rules: message}, bodyfilter.Within{Name: "input", Rules: message}, bodyfilter.Within{Name: "content_parts", Rules: part})
	if e := call.Client.Endpoint; e.PromptOnly || e.Custom && e.AcceptsCacheSalt() {
		for _, name := range scoringInputs {
			rules.Within = append(rules.Within, bodyfilter.Within{Name: name, Rules: message})
		}
	}
}

// addRestrictedNames adds the rules for the names that a trusted router or trainer needs as it
// wrote them: SGLang's id of a request, and the hashes under which vLLM's token API keeps media.
func (call *Call) addRestrictedNames(rules *bodyfilter.Rules) {
	rules.Rewrite = append(rules.Rewrite, bodyfilter.Rewrite{Name: "rid", To: func(rid []byte) []byte {
		if rid[0] != '"' { // the engine rejects it
			return rid
		}
		return slices.Concat(rid[:len(rid)-1], []byte(call.ridSuffix()+`"`))
	}})
	if call.Client.Endpoint.CBR == cbr.TokenIDs {
		hashes := &bodyfilter.Rules{Rewrite: []bodyfilter.Rewrite{{Name: "*", To: call.namespace().rename}}}
		features := &bodyfilter.Rules{Within: []bodyfilter.Within{{Name: "mm_hashes", Rules: hashes}}}
		rules.Within = append(rules.Within, bodyfilter.Within{Name: "features", Rules: features})
	}
}

// ridSuffix ends a restricted caller's rid. When a client leaves, SGLang aborts every request whose
// rid begins with that client's. The suffix makes it a prefix of no other rid, and an operator can
// still abort the request by the client's own rid.
func (call *Call) ridSuffix() string { return "-" + call.namespace().name([]byte("rid"))[:16] }

// ClientRID returns the rid as the client wrote it, given the one that engines get.
func (call *Call) ClientRID(rid string) string {
	if rid == "" {
		return ""
	}
	return strings.TrimSuffix(rid, call.ridSuffix())
}
