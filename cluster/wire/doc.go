// Package wire encodes and decodes the bodies of the frames that nodes exchange. It has no state.
//
// Numbers are little-endian; counts and amounts are unsigned varints. Readers ignore trailing
// bytes, so a later version can append fields. A body that ends early, or declares more elements
// than it can hold, is malformed. Reading allocates at most a small multiple of the body's size.
//
// Frames name a backend by the 64-bit key of its id, because its number differs between nodes. In a
// claim, a key is a hash of the prompt, and in a quota's frames it names a tenant or a tenant's
// model.
//
// The packages that send the frames explain what they mean: cluster for reservations and the block
// map, and its services for the rest.
package wire
