package control

import (
	"encoding/json"
	"net/url"
	"strings"

	"kvca/proxy/bodyfilter"
)

// Arguments are the query and the JSON body of a command. Engines refuse malformed ones, so those read as missing.
type Arguments struct {
	Query url.Values
	Body  []byte
}

// parameter returns the last value of a query parameter, as engines do; "" for none.
func (a Arguments) parameter(name string) string {
	values := a.Query[name]
	if len(values) == 0 {
		return ""
	}
	return values[len(values)-1]
}

// member decodes the last value of a member of the body, and leaves into alone if there is none. The rest of the
// body, which may hold tensors, is not copied.
func (a Arguments) member(name string, into any) {
	values, _ := bodyfilter.Find(a.Body, name)
	if len(values) > 0 {
		_ = json.Unmarshal(values[len(values)-1], into)
	}
}

// text returns a member of the body that is a string, else "".
func (a Arguments) text(name string) (value string) {
	a.member(name, &value)
	return value
}

// parseFlag reads a boolean in the spellings that the engines' web framework takes.
func parseFlag(text string, otherwise bool) bool {
	switch strings.ToLower(text) {
	case "true", "t", "yes", "y", "on", "1":
		return true
	case "false", "f", "no", "n", "off", "0":
		return false
	}
	return otherwise
}
