package picker

import (
	"net"
	"net/netip"
	"slices"
	"strings"

	extproc "github.com/envoyproxy/go-control-plane/envoy/service/ext_proc/v3"
	"google.golang.org/protobuf/types/known/structpb"
)

// Names of the endpoint picker protocol.
const (
	balancerNamespace = "envoy.lb"
	subsetNamespace   = "envoy.lb.subset_hint"
	destinationKey    = "x-gateway-destination-endpoint" // of a header too
	subsetKey         = destinationKey + "-subset"
	servedKey         = destinationKey + "-served"
)

func metadataValue(m *extproc.ProcessingRequest, namespace, key string) *structpb.Value {
	return m.GetMetadataContext().GetFilterMetadata()[namespace].GetFields()[key]
}

// subsetHint returns the sorted IP:PORT or IP entries of a hint, which is a list or a text with commas.
// It returns nil only if there is no hint: an empty one allows nothing.
func subsetHint(m *extproc.ProcessingRequest) []string {
	hint := metadataValue(m, subsetNamespace, subsetKey)
	if hint == nil {
		return nil
	}
	subset := []string{}
	for _, v := range append(hint.GetListValue().GetValues(), hint) {
		subset = append(subset, strings.FieldsFunc(v.GetStringValue(), func(r rune) bool { return r == ',' || r == ' ' })...)
	}
	slices.Sort(subset)
	return subset
}

// Allows implements dataplane.Stream.
func (s *stream) Allows(address string) bool {
	if s.subset == nil {
		return true
	}
	ip, _, _ := net.SplitHostPort(address) // no entry is empty
	_, byAddress := slices.BinarySearch(s.subset, address)
	_, byIP := slices.BinarySearch(s.subset, ip)
	return byAddress || byIP
}

// servedAddress returns the IP:PORT that has served a request, as netip writes it, or "" for none.
func servedAddress(m *extproc.ProcessingRequest) string {
	served, err := netip.ParseAddrPort(metadataValue(m, balancerNamespace, servedKey).GetStringValue())
	if err != nil {
		return ""
	}
	return netip.AddrPortFrom(served.Addr().Unmap(), served.Port()).String()
}

func destinationMetadata(addresses string) *structpb.Struct {
	inner := &structpb.Struct{Fields: map[string]*structpb.Value{destinationKey: structpb.NewStringValue(addresses)}}
	return &structpb.Struct{Fields: map[string]*structpb.Value{balancerNamespace: structpb.NewStructValue(inner)}}
}
