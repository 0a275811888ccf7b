// Package kvlookup is the proxy's only interface to the KV index. A request passes it in four
// calls:
//
//	Client.Lookup     finds the prompt's tokens, and which backends hold them  lookup.go
//	Query.SetBackend  notes the backend of one attempt                         rank.go
//	Query.Observe     checks the prediction against the engine's answer        prediction.go
//	Query.Close
//
// A lookup never fails a request. If the index can't answer, the router gets the reason and uses
// the block map. The same holds for a model whose predictions are often wrong (accuracy.go).
//
// Status, List and Predictions serve the admin API. The package starts no goroutine.
package kvlookup
