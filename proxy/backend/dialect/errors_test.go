package dialect

import (
	"fmt"
	"testing"
)

// The messages are vLLM 0.32's errors for a missing rank. Only the start of the message and the
// code vary.
func TestVLLMsErrorEventsHaveTheirCause(t *testing.T) {
	const ofMessages = `{"type":"internal_error","message":"2 validation errors for ChatCompletionStreamResponse\nmodel\n  Field required ` +
		`[type=missing, input_value={'error': {'message': '%s...am': None, 'code': %d}}, input_type=dict]"}`
	for text, want := range map[string]Cause{
		`{"message": "data_parallel_rank 3 is out of range [0, 1).", "type": "BadRequestError", "param": null, "code": 400}`: NoSuchRank,

		fmt.Sprintf(ofMessages, "da", 400): NoSuchRank,
		fmt.Sprintf(ofMessages, "te", 400): BadRequest,
		fmt.Sprintf(ofMessages, "Ge", 503): Unavailable,
		fmt.Sprintf(ofMessages, "En", 500): UnknownCause,
	} {
		if got := ParseEventCause(0, []byte(text)); got != want {
			t.Errorf("%s: cause %d, want %d", text, got, want)
		}
	}
}

// An unsplit request fails on a disaggregated SGLang. That must not open the circuit breaker of an
// engine that serves split requests well.
func TestSGLangsRejectionOfAnUnsplitRequestIsNotAnEngineFailure(t *testing.T) {
	const event = `{"code":"server_error","message":"Invalid request: Disaggregated request received without bootstrap room id"}`
	if got := ParseEventCause(0, []byte(event)); got != BadRequest {
		t.Errorf("cause %d, want %d", got, BadRequest)
	}
}

func TestOllamasRejectionOfALongMessageIsALengthError(t *testing.T) {
	const body = `{"type":"error","error":{"type":"invalid_request_error","message":"prompt is too long"}}`
	if _, got := Ollama.ReadError(400, []byte(body)); got != TooLong {
		t.Errorf("cause %d, want %d", got, TooLong)
	}
}
