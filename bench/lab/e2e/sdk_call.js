/* global process */
// node sdk_call.js CLIENT URL PROMPT TOKENS [KEY] streams one answer with a client's defaults, and prints its text.
// With a key it offers a tool too, as an agent does.
const [client, url, prompt, tokens, key] = process.argv.slice(2);
const model = "sim";
const apiKey = key ?? "none";
const baseURL = `${url}/v1`;
const limit = Number(tokens);
const chat = { model, max_tokens: limit, messages: [{ role: "user", content: prompt }] };
const parameters = { type: "object", properties: {} };
const offer = (tools) => (key ? { tools } : {});
const functions = offer([{ type: "function", function: { name: "ls", parameters } }]);

const clients = {
  async openai() {
    const { OpenAI } = await import("openai");
    return new OpenAI({ baseURL, apiKey }).chat.completions.stream({ ...chat, ...functions }).finalContent();
  },
  async anthropic() {
    const { Anthropic } = await import("@anthropic-ai/sdk");
    const tools = offer([{ name: "ls", input_schema: parameters }]);
    return new Anthropic({ baseURL: url, apiKey }).messages.stream({ ...chat, ...tools }).finalText();
  },
  async vercel() {
    const { jsonSchema, streamText } = await import("ai");
    const { createOpenAICompatible } = await import("@ai-sdk/openai-compatible");
    const provider = createOpenAICompatible({ name: "kvca", baseURL, apiKey });
    const tools = offer({ ls: { inputSchema: jsonSchema(parameters) } });
    return streamText({ model: provider(model), prompt, maxOutputTokens: limit, ...tools }).text;
  },
  async langchain() {
    const { ChatOpenAI } = await import("@langchain/openai");
    const chatModel = new ChatOpenAI({ model, apiKey, maxTokens: limit, configuration: { baseURL } });
    let text = "";
    for await (const chunk of await chatModel.stream(prompt, functions)) {
      text += chunk.text;
    }
    return text;
  },
};

console.log(await clients[client]());
