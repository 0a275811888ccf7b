package picker

import (
	"cmp"
	"net/http"
	"slices"
	"strings"

	core "github.com/envoyproxy/go-control-plane/envoy/config/core/v3"
	extproc "github.com/envoyproxy/go-control-plane/envoy/service/ext_proc/v3"
	"google.golang.org/protobuf/types/known/wrapperspb"
)

// pseudoHeaders are those whose names begin with a colon.
type pseudoHeaders struct{ method, path, authority, status string }

func readHeaders(m *core.HeaderMap) (header http.Header, pseudo pseudoHeaders) {
	header = make(http.Header, len(m.GetHeaders()))
	for _, h := range m.GetHeaders() {
		switch name, value := h.GetKey(), cmp.Or(string(h.GetRawValue()), h.GetValue()); {
		case name == ":method":
			pseudo.method = value
		case name == ":path":
			pseudo.path = value
		case name == ":authority":
			pseudo.authority = value
		case name == ":status":
			pseudo.status = value
		case !strings.HasPrefix(name, ":"):
			header.Add(name, value)
		}
	}
	return header, pseudo
}

// headerMutation returns what turns one header into another.
func headerMutation(from, to http.Header) *extproc.HeaderMutation {
	m := new(extproc.HeaderMutation)
	for name := range from {
		if len(to[name]) == 0 {
			m.RemoveHeaders = append(m.RemoveHeaders, strings.ToLower(name))
		}
	}
	for name, values := range to {
		if slices.Equal(values, from[name]) {
			continue
		}
		for i, value := range values {
			option := &core.HeaderValueOption{Header: &core.HeaderValue{Key: strings.ToLower(name), RawValue: []byte(value)}}
			if i == 0 {
				option.AppendAction = core.HeaderValueOption_OVERWRITE_IF_EXISTS_OR_ADD
			} else {
				//lint:ignore SA1019 Envoy's ext_proc filter overwrites without it, whatever AppendAction says.
				option.Append = wrapperspb.Bool(true)
			}
			m.SetHeaders = append(m.SetHeaders, option)
		}
	}
	return m
}
