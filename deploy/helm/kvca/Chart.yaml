apiVersion: v2
name: kvca
description: An LLM gateway that sends each request to the server that holds the KV cache of its prompt.
type: application
version: 0.14.0
appVersion: 0.14.0
kubeVersion: ">=1.28.0-0"
