package wire

import "time"

// CacheSize is what answers have shown of a backend's cache. A CacheSizes frame is a list of them.
type CacheSize struct {
	Backend uint64 // the backend's key
	Tokens  int64
	Age     time.Duration // since the last correction
}

// AppendCacheSize appends one element of a CacheSizes frame.
func AppendCacheSize(b []byte, s CacheSize) []byte {
	return appendAmount(appendAmount(appendU64(b, s.Backend), s.Tokens), int64(s.Age))
}

// CacheSize reads one element of a CacheSizes frame.
func (r *Reader) CacheSize() CacheSize {
	return CacheSize{Backend: r.U64(), Tokens: r.Amount(), Age: time.Duration(r.Amount())}
}
