// Package picker serves Envoy's external processing protocol as an endpoint picker of the Gateway
// API Inference Extension. The data plane is the proxy, such as Envoy, that carries the request and
// asks KVCA only for the backend. This package only translates: each gRPC stream becomes an
// http.Request and a dataplane.Stream, and the request path of package proxy makes all decisions.
//
// # What the gateway learns from responses
//
// Later requests avoid an engine that fails, has a full queue or has too short a context, as behind
// the proxy. Envoy's own responses, such as for its request limit or its route timeout, do not
// count against an engine. Its responses for a failed connection do. If the data plane reports
// another backend in x-gateway-destination-endpoint-served, that one gets the load and the prompt.
// A backend that is skipped repeatedly is avoided. Fallback addresses are the next best backends
// with the same API key and base path.
//
// With fallback addresses, the data plane may be retrying elsewhere while no response has begun. So
// --header-timeout does not apply, and --lost-after ends only requests whose response has begun.
//
// # Data and ownership
//
// A stream has three goroutines. One receives messages and checks their order, one runs the request
// path, and gRPC's handler waits. Only the handler's return can end a blocked receive or send, so
// the other two outlive it briefly; Server.Close waits for them.
//
// # Bounds
//
// A stream holds at most two received messages of up to 40 MiB. Its first message has 10 s, and a
// send has Config.WriteIdle. A connection has at most 10,000 streams.
package picker
