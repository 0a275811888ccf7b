// Package bodyfilter edits the fields of a request's JSON body. It removes or rejects the fields
// that control an engine behind the gateway's back, and replaces the values that must be specific
// to a tenant, such as its cache salt. All other bytes stay as the client sent them.
//
// # What it must not miss
//
// A body that this package and an engine read differently would carry a field past it. So names are
// compared with their escapes decoded and without regard to case (some engines' parsers ignore
// case). Every one of several fields with the same name counts. Anything that engines may read in
// another way is an error: a byte order mark, UTF-16 and UTF-32 (Python's parser recognizes them by
// their zero bytes), comments, text after the object, brackets that do not match.
//
// The content of strings, and of nested values without rules, is not validated, since it can't move
// the end of a field. The caller of Apply parses the body with package cbr afterwards, which is
// strict. A body that is not an object for any parser passes unchanged.
//
// # Reading a body once
//
// A Text is a body with the positions of its long top-level values, as package cbr or Draft.Collect
// has noted them. Lookups and edits jump over those values. So finding "n" in a chat of 400 kB
// reads only the few hundred bytes around its messages and tools.
//
// A Draft collects edits and writes them in one go, within the body's own buffer if it may. The
// noted positions are updated.
//
// # Bounds
//
// The package makes one pass, in which a string costs a search for its closing quote. Nothing is
// allocated unless something is edited. It then allocates 32 bytes for each edit, and at most one
// buffer of the body's size. Values nest at most MaxDepth deep. Rules are read only, so any number
// of goroutines may apply the same ones.
package bodyfilter
