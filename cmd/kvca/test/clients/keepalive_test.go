package clients

import (
	"testing"

	"github.com/anthropics/anthropic-sdk-go"
	"github.com/openai/openai-go/v3"
	"github.com/openai/openai-go/v3/responses"
)

type eventStream interface {
	Next() bool
	Err() error
}

func TestSDKsSkipKeepalives(t *testing.T) {
	const tokens = 5
	g := startGatewayWith(t, map[string][]string{"simulate": {"1"}, "simulate-speed": {"1"}, "stream-keepalive": {"1ms"}})
	openAIClient, anthropicClient := g.openAI(), g.anthropic()
	for api, stream := range map[string]eventStream{
		"chat": openAIClient.Chat.Completions.NewStreaming(t.Context(), openai.ChatCompletionNewParams{
			Model: "sim", MaxTokens: openai.Int(tokens), Messages: []openai.ChatCompletionMessageParamUnion{openai.UserMessage(long(1, 4000))},
		}),
		"responses": openAIClient.Responses.NewStreaming(t.Context(), responses.ResponseNewParams{
			Model: "sim", MaxOutputTokens: openai.Int(tokens), Input: responses.ResponseNewParamsInputUnion{OfString: openai.String(long(2, 4000))},
		}),
		"messages": anthropicClient.Messages.NewStreaming(t.Context(), anthropic.MessageNewParams{
			Model: "sim", MaxTokens: tokens, Messages: []anthropic.MessageParam{anthropic.NewUserMessage(anthropic.NewTextBlock(long(3, 4000)))},
		}),
	} {
		events := 0
		for stream.Next() {
			events++
		}
		if stream.Err() != nil || events < 2 {
			t.Errorf("%s: %d events, error %v", api, events, stream.Err())
		}
	}
}
