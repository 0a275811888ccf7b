// Package room says whether an engine has room for a request under --max-active auto. The gateway and the simulator both
// run it. It has no clock and no lock.
//
// An engine has three resources: KV memory, prefill and slots. Engine.Fits returns how many requests like a given one all
// three allow. The queue and the backends' owners use that number as they use a count of free slots. A resource that is
// unknown allows any number.
//
// # Headroom
//
// A request of a lone tenant or of the first class enters while any memory is left, even if it does not fit. The engine then
// starts it at the first moment, as it would without a queue, and no large request is passed by small ones for good.
//
// Any other request must fit. One of a later class also leaves a part of each resource to the earlier classes. See Rank.
//
// # Units
//
// Sizes are in bytes of CBR. Weights and reserves count Units, of which a request holds its Engine.Share. Prefill needs no
// price of its own: while it is scarce, each prompt holds its memory for the same wait, and so pays by its length.
package room
