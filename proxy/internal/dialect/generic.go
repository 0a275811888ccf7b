package dialect

// Generic is any server with OpenAI's API. It has the words that are no single engine's.
var Generic = &Dialect{
	Name: "generic",

	metricPrefixes: []string{"process_"},
	metrics:        map[string]sampleReader{"process_start_time_seconds": (*scraper).readStart},

	signs: Signs{ProgressMember: llamaProgress, FailureReason: sglangInterrupted}, // a proxy may hide these engines
	errors: errorWords{
		fullQueue:  []string{"overload", "too many requests", "at capacity"},
		tooLong:    []string{"context length", "context_length_exceeded"},
		badRequest: []string{"invalid_request_error", "invalid_prompt"},
		noPath:     []string{`{"detail":"NotFound"}`}, // FastAPI
	},
}
