// Package jinja renders Jinja templates as Python's library does, in the setting in which engines
// render chat templates: an immutable sandbox, trim_blocks and lstrip_blocks, break and continue,
// tojson without escapes for HTML, and the functions raise_exception and strftime_now.
//
// It is written for exactness: a template that it doesn't render as Python would is rejected, by an
// error that says what is not supported, as is whatever Python rejects. One wrong byte in a
// rendered chat template would change every later block hash.
//
// # Parts
//
// A lexer splits the source into tokens and applies the white space rules. A parser builds a tree
// of expressions and statements, which evaluate themselves in a frame (a scope of names). It also
// keeps a survey, which finds out whether the template loops over the content of a message. Such a
// template must get the content as a list of parts, and any other as one text.
//
// Values are plain Go values, plus List and the ordered Dict. A List also stands for Python's other
// sequences. Its kinds are, in order, list, tuple, dict view and generator, so kind > tuple means
// one of the last two. Those have no subscripts, and can't be added, repeated, printed or written
// as JSON. A generator is empty after one pass.
//
// In filters and methods, a.or(n, name, default) and a.must(n, name) return the argument at
// position n or of that name, and a.atMost rejects surplus arguments.
//
// # Bounds
//
//   - Source: MaxSource bytes, a million tokens, 200 levels of nesting.
//   - JSON that is read: MaxDepth levels.
//   - A rendering: MaxSteps steps, MaxOutput bytes of output and of any string, 200 calls within
//     calls.
//
// f.run.step and f.run.chargeBytes count work against those limits, at 16 bytes for an item of a
// list. fail panics with a fault to get out of a tree, which Compile and Render turn into their
// error. They don't recover from anything else.
//
// A Template doesn't change once compiled. Rendering doesn't change its variables.
package jinja
