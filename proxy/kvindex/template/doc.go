// Package template renders a chat request to the text that an engine would make of it: the model's
// own chat template, given what vLLM gives it. "vLLM's models" are its request classes, which
// reorder and drop fields. Where the code tests for particular values, it repeats what vLLM does.
//
// # What the template sees
//
//   - messages: of each one its role, its content, and of the rest only what vLLM keeps: tool calls
//     (arguments parsed, however they came), reasoning (also under its older name), the id of a
//     tool's call, a name, a task.
//   - content: where the template loops over the content of messages, a list of parts; else the
//     text of the parts, joined by line breaks. Parts without text are media, whose tokens can't be
//     derived from the request.
//   - developer messages, as system messages where the template doesn't know of them.
//   - tools, with the fields that vLLM's models have, in their order.
//   - chat_template_kwargs, and over them the request's own add_generation_prompt,
//     continue_final_message, documents and reasoning_effort, from which enable_thinking follows
//     where the client didn't say.
//   - the model's special tokens, and the functions of package jinja.
//
// Fields keep the order in which the client sent them, and numbers print as Python prints them.
//
// # What is rejected
//
// A request whose prompt can't be rendered here gives ErrUnsupported. One that the engine rejects
// too gives another error: a template that raises an exception, a tool call without a function. An
// engine that accepts what is rejected here loses only the lookup in the KV index.
//
// A template that asks for the date is given this machine's, at the time of rendering.
//
// # Bounds
//
// The bounds of package jinja: nesting of the request, steps, output. Any number of goroutines may
// render a Template.
//
// A Template remembers up to 32 MiB of converted messages and lists of tools, by their bytes and
// the request's cache salt. So a turn reads only its new messages. The whole conversation is
// rendered each time, since a template may rewrite earlier turns.
package template
