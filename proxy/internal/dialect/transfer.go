package dialect

// The protocols by which engines hand over a KV cache, as configuration and status name them.
const (
	// TransferNIXL has the decode engine fetch the cache after the prefill engine has answered.
	TransferNIXL = "nixl"
	// TransferBootstrap has both engines meet at the prefill engine's bootstrap port.
	TransferBootstrap = "sglang"
)

// maxWordBytes bounds a version or a mode.
const maxWordBytes = 64

// Connector is the KV connector that an engine's metrics show. A greater one says more.
type Connector uint8

// The connectors.
const (
	NoConnector Connector = iota
	OtherConnector
	NIXLConnector
)

// WithTransfer returns the dialect of the engine that has only this protocol, or else d. A protocol in a
// backend's configuration thereby names an engine that its model list hides.
func (d *Dialect) WithTransfer(protocol string) *Dialect {
	for _, other := range all {
		if protocol != "" && other.Transfer == protocol {
			return other
		}
	}
	return d
}

// ReadVersion asks vLLM for its version. It returns "" if the engine does not say.
func ReadVersion(get Getter) (string, error) { return readWord(get, "/version", "version") }

// readWord returns a short text member of the JSON object at a path, or "" if there is none.
func readWord(get Getter, path, name string) (string, error) {
	var members map[string]any
	err := get(path, &members)
	word, _ := members[name].(string)
	return word[:min(len(word), maxWordBytes)], err
}
