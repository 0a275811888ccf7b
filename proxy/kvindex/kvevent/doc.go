// Package kvevent decodes the MessagePack batches of KV cache events that engines publish into the
// types of package kvindex.
//
// # Dialects
//
// One decoder reads them all; it is not told which engine it listens to.
//
//	vLLM 0.9 to 0.23     events are arrays of 6, 7, 8, 9, 10 or 12 elements
//	vLLM 0.24 and later  events are maps
//	SGLang, TRT-LLM      arrays of 6 or 7; hashes are signed; SGLang puts a map with
//	                     the cache salt where vLLM has the adapter's name
//	SGLang since 1.0     maps with the salt as a field; request_cache_salt, where it is
//	                     there, is the salt without the media that are mixed into it
//
// A batch is [time, events, rank]. Missing trailing elements count as nil; extra elements and
// unknown map keys are skipped. A hash is a number, signed or not, or the digest itself, of which
// the last 8 bytes count: all identify the same block. An event with an unknown tag is skipped and
// counted.
//
// # Identity
//
// A block is more than its tokens. The adapter is lora_name; where that is missing but lora_id
// isn't, the first of a block's extra keys, or (vLLM up to 0.13) a name made of the number, which
// no request has. The rest of the extra keys becomes one digest a block (kvindex.MixExtra): media
// items by id and offset, prompt embeddings by their digest. The last string left in the first
// block of an event without a parent is the cache salt.
//
// vLLM 0.17 and 0.18 identify media without an offset. These are mixed at offset 0, or mistaken for
// the salt if they are alone in the first block: either way such blocks match no prompt, and a hit
// that is not seen only costs a prefill.
//
// Some engines report too little. vLLM up to 0.16 has no extra keys: blocks under a salt or with
// media look as if they had neither. SGLang never reports an adapter or its extra_key. What the
// index finds there for requests that have these is a guess.
//
// SGLang's tokens of images are 62 bits of the image's digest. They become ids above 1<<31, which
// no text has. Events with an ownership field are skipped.
//
// SGLang's EAGLE mode sends pairs of tokens, each with the one after it. The first of each pair is
// the block's token. The engine also requires the token after a page to match. So if a prompt
// diverges exactly at the end of a page, the index finds one page more than the engine will reuse.
// Several hashes can mean one block.
//
// # Damage
//
// An event that can't be read is counted as damaged and left out, and its neighbours are read as
// long as its end can be found. Otherwise all that are left count as damaged. What a damaged event
// said is lost, so the source's state is uncertain until it is replayed or forgotten. Decode fails
// only where there is no batch.
//
// # Memory
//
// A Decoder belongs to one goroutine. A batch points into the decoder's memory and is valid until
// its next Decode; strings may be kept. Once it has grown to the size of the batches that come,
// nothing is allocated but new strings. A count that the rest of the payload can't hold is
// rejected, so memory is at most about sixteen times the payload; after a batch of unusual size it
// is released. A payload has at most MaxBatch bytes, and a batch at most MaxEvents events; those
// beyond count as damaged. Nesting costs no stack.
//
// The functions that read one MessagePack value take the bytes that begin with it, and return the
// value, the bytes after it, and whether it was valid.
//
// # Groups
//
// Hybrid models have several groups of layers, each with blocks of its own under the same hashes.
// Groups finds the main one, whose blocks go into the index. Checkpoints reads the others, which
// decide where a hit can end.
package kvevent
