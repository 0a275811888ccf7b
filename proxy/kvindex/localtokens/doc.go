// Package localtokens tokenizes requests with a model's files: a folder as it comes from a model
// hub. The weights aren't needed.
//
//	tokenizer.json         package tokenizer
//	chat_template.jinja    package template; else chat_template of
//	tokenizer_config.json  which also names the special tokens
//	config.json            says what kind of model it is, if it is there
//
// Chat requests are rendered and tokenized without special tokens around, since the
// template writes those; completions are tokenized with them. The other endpoints
// translate requests in ways of their own and are not supported.
//
// Models whose engine doesn't use the chat template (gpt-oss and some others have renderers in
// code) are refused for chat, as are files from which transformers of different versions make
// different tokens. The files don't show everything, such as an engine's own defaults for template
// variables; the self-test against the engine catches those differences.
//
// A Model has no state but the caches of its tokenizer and templates; any number of goroutines may use it.
package localtokens
