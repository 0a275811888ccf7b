/* global process */
// node sdk_call.js CLIENT URL PROMPT TOKENS streams one answer with a client's defaults, and prints its text.
const [client, url, prompt, tokens] = process.argv.slice(2);
const model = "sim";
const apiKey = "none";
const baseURL = `${url}/v1`;
const limit = Number(tokens);
const chat = { model, max_tokens: limit, messages: [{ role: "user", content: prompt }] };

const clients = {
  async openai() {
    const { OpenAI } = await import("openai");
    return new OpenAI({ baseURL, apiKey }).chat.completions.stream(chat).finalContent();
  },
  async anthropic() {
    const { Anthropic } = await import("@anthropic-ai/sdk");
    return new Anthropic({ baseURL: url, apiKey }).messages.stream(chat).finalText();
  },
  async vercel() {
    const { streamText } = await import("ai");
    const { createOpenAICompatible } = await import("@ai-sdk/openai-compatible");
    const provider = createOpenAICompatible({ name: "kvca", baseURL, apiKey });
    return streamText({ model: provider(model), prompt, maxOutputTokens: limit }).text;
  },
  async langchain() {
    const { ChatOpenAI } = await import("@langchain/openai");
    const chatModel = new ChatOpenAI({ model, apiKey, maxTokens: limit, configuration: { baseURL } });
    let text = "";
    for await (const chunk of await chatModel.stream(prompt)) {
      text += chunk.text;
    }
    return text;
  },
};

console.log(await clients[client]());
