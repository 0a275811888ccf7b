package main

import (
	"encoding/json"
)

// worldModel is what the engines serve.
const worldModel = "sim"

// chatRequest is a chat completion's body.
type chatRequest struct {
	Model         string        `json:"model"`
	MaxTokens     int           `json:"max_tokens"`
	Stream        bool          `json:"stream"`
	StreamOptions streamOptions `json:"stream_options"`
	Messages      []chatMessage `json:"messages"`
}

type streamOptions struct {
	IncludeUsage bool `json:"include_usage"`
}

type chatMessage struct {
	Role    string `json:"role"`
	Content string `json:"content"`
}

func chatBody(messages []chatMessage, answerTokens int) ([]byte, error) {
	return json.Marshal(chatRequest{Model: worldModel, MaxTokens: answerTokens, Stream: true, StreamOptions: streamOptions{true}, Messages: messages})
}
