// Package bodyfilter edits the members of a request's JSON body: it takes away or
// refuses those that steer an engine past the gateway, and replaces the values that
// are to be a tenant's own, such as its cache salt. All other bytes stay as the client sent them.
//
// # What it must not miss
//
// A body that this package and an engine read differently would carry a member
// past it. So names are compared with their escapes decoded and without regard to
// case (some engines' parsers have none), every one of several members with the
// same name counts, and what engines may read in another way is an error: a byte
// order mark, UTF-16 and UTF-32 (Python's parser tells them by their zero bytes),
// comments, text after the object, brackets that do not match.
//
// What stands inside of strings, and of nested values without rules, is not judged, since it can't move the end of
// a member: the caller of Apply has the body read by package cbr afterwards, which is strict. A
// body that is no object for any parser passes unchanged.
//
// # Reading a body once
//
// A Text is a body with the places of its long top-level values, as package cbr or Draft.Collect has noted them. Questions and edits
// jump over those values. So finding "n" in a chat of 400 kB reads only the few hundred bytes around its messages and tools.
//
// A Draft collects edits and writes them in one go, within the body's own buffer if it may. The noted places move along.
//
// # Bounds
//
// One pass, in which a string costs a search for its closing quote. Nothing is allocated unless something is edited; then 32 bytes for
// each edit, and at most one buffer of the body's size. Values nest at most MaxDepth deep. Rules are read only: any number of
// goroutines may apply the same ones.
package bodyfilter
