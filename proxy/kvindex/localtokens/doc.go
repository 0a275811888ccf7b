// Package localtokens tokenizes requests with a model's files: a directory as it comes from a model
// hub. The weights aren't needed.
//
//	tokenizer.json         package tokenizer
//	chat_template.jinja    package template; else chat_template of
//	tokenizer_config.json  which also names the special tokens
//	config.json            says what kind of model it is, if it is there
//
// Chat requests are rendered and tokenized without added special tokens, since the template writes
// those. Completions are tokenized with them. The other endpoints translate requests in ways of
// their own and are not supported.
//
// Models whose engine doesn't use the chat template (gpt-oss and some others have renderers in
// code) are rejected for chat, as are files from which transformers of different versions make
// different tokens. The files don't show everything, such as an engine's own defaults for template
// variables. The self-test against the engine catches those differences.
//
// A Model has no state but the caches of its tokenizer and templates. Any number of goroutines may
// use it.
//
// # Model families
//
//   - Qwen3 to 3.8 and Llama 3.1 to 3.3 work. Qwen3.5 to 3.8 were tested with Qwen3's vocabulary.
//   - GLM-4.7 to 5.3, MiniMax M2 and M3, Hy3, Nemotron 3 and 3.5, MiMo V2.5, and Step 3.5 and 3.7
//     Flash probably work.
//   - Mistral Medium 3.5 works if its chat template gives the same tokens as Mistral's own code.
//   - Chats don't work with DeepSeek V3.2 to V4.1, gpt-oss and Kimi K3, whose prompts are built in
//     code.
//   - Kimi K2.5 to K2.7 have no tokenizer.json, and the tokenizer of Gemma 3 and 4 is not
//     supported.
package localtokens
