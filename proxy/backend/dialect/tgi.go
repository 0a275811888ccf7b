package dialect

import "net/http"

// tgi is Hugging Face's Text Generation Inference. Its metrics are empty until its first request.
//
// A card is a model's entry in /v1/models, and ownsCard recognizes the engine by it. addWork reads
// a counter that falls only at a restart. Clients name the base model as DefaultModel, and
// AssumesModel says that they may specify none. errors has the phrases by which the engine's errors
// are recognized. noPath is the body of its 404 for an unknown path, which is empty.
var tgi = &Dialect{
	Name:     "tgi",
	ownsCard: isTGICard,

	IgnoresCacheSalt: true,

	metricPrefixes: []string{"tgi_"},
	metrics: map[string]sampleReader{
		"tgi_batch_current_size": (*scraper).addRunning,
		"tgi_queue_size":         (*scraper).addWaiting,
		"tgi_request_count":      (*scraper).addWork,
	},

	DefaultModel: "tgi",
	AssumesModel: true,

	// At OpenAI's paths, all error events have the same status and no type. Only the beginning of
	// the message tells their cause.
	errors: errorWords{
		tooLong: []string{"`inputs` must have less than", "`inputs` tokens + `max_new_tokens` must be"},
		badRequest: []string{
			`"input validation error: `, `"template error: `, `"missing template va`, `"tool error: `,
			`"validation"`, // the type of an error event at /generate_stream
		},
		noPath: []string{""},
	},
	unwrapError: unwrapTGIError,
}

// isTGICard reports whether the card names the model as its own owner, and has no date.
func isTGICard(c ModelCard) bool { return c.OwnedBy == c.ID && c.Created == 0 }

// unwrapTGIError reads the 424 that all requests of a batch get when its step fails, as for lack of
// memory.
func unwrapTGIError(status int, body []byte) (trueStatus int, text []byte) {
	if status != http.StatusFailedDependency {
		return 0, nil
	}
	return http.StatusInternalServerError, body
}
