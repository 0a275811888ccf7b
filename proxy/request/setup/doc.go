// Package setup holds what every stage of the request path starts from: the settings ([Config]),
// the table of the client API's paths ([Endpoint]), the metrics, and the node's shared parts
// ([Env]). It has no state of a request.
//
// # A request, in the terms that all stages use
//
// A client's HTTP request is a call. It arrives at an entry point: the gateway's own listeners,
// /explain, or the endpoint picker. Behind the picker a data plane, such as Envoy, carries the
// bytes and asks KVCA only for the backend. The call belongs to a tenant, whose priority class is
// its order in the queue, 0 first. A flex request has asked to give way to all classes.
//
// A prompt is the call as one model gets it. Its CBR, the canonical byte representation, encodes
// all that can change what the engine renders, and its chain is the hashes of the CBR's blocks. In
// a canary rollout, groups of backends get shares of a model's conversations, and a side is one
// such group, or all other backends together.
//
// The request may wait for session admission, which gives its session a cache reservation (a
// "place" in the code). It may also wait for a slot, which is capacity to run on an engine. The
// router then chooses a backend, and its ticket is the reservation there. A try is one attempt at
// that backend. The gateway's additions to it are a request id and a data-parallel rank, and a bare
// request has neither. A disaggregated request is sent as two subrequests: one to a prefill engine,
// which computes the prompt, and one to a decode engine, which generates the response.
//
// A command is a control request, such as a flush, a pause or an abort. It goes to all engines of a
// model.
package setup
