// Package relay carries one attempt, a [Try], and judges how it has ended. Both the HTTP door and the endpoint picker
// use a Try.
//
// For the HTTP door it also moves the bytes. A [Sender] sends the request, whole or as two legs, and reads the answer
// up to its first output. Until then the client has had nothing but keep-alives, so the request can be retried.
// A [Responder] then copies the answer to the client.
package relay
