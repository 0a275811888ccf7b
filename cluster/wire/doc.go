// Package wire encodes and decodes the bodies of the frames that nodes exchange. It has no state.
//
// Numbers are little-endian; counts and amounts are unsigned varints. Readers ignore trailing
// bytes, so a later version can append fields. A body that ends early, or declares more elements
// than it can hold, is malformed. Reading allocates at most a small multiple of the body's size.
//
// Frames name a backend by the 64-bit key of its id, because slots differ between nodes.
package wire
