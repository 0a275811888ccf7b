// Package jinja renders Jinja templates as Python's library does, in the setting in
// which engines render chat templates: an immutable sandbox, trim_blocks and
// lstrip_blocks, break and continue, tojson without escapes for HTML, and the
// functions raise_exception and strftime_now.
//
// It is written for exactness: a template that it doesn't render as Python would is
// refused, by an error that says what is not supported, as is whatever Python refuses.
// One wrong byte in a rendered chat template would change every later block hash.
//
// # Parts
//
// A lexer splits the source into tokens and applies the white space rules. A parser builds a tree
// of expressions and statements, which evaluate themselves in a frame (a scope of names). It also
// records what loops iterate over (survey.go). Values are plain Go values, plus List and the
// ordered Dict.
//
// # Bounds
//
//   - Source: MaxSource bytes, a million tokens, 200 levels of nesting.
//   - JSON that is read: MaxDepth levels.
//   - A rendering: MaxSteps steps, MaxOutput bytes of output and of any string,
//     200 calls within calls.
//
// Evaluation panics with a fault to get out of a tree, which Compile and Render turn
// into their error; they don't recover from anything else.
//
// A Template doesn't change once compiled. Rendering doesn't change its variables.
package jinja
