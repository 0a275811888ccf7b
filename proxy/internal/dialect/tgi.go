package dialect

// tgi is Hugging Face's Text Generation Inference. Its cards name the model as their owner, so it is
// known by its metrics.
var tgi = &Dialect{
	Name: "tgi",

	metricPrefixes: []string{"tgi_"},
	metrics: map[string]sampleReader{
		"tgi_batch_current_size": (*scraper).addRunning,
		"tgi_queue_size":         (*scraper).addWaiting,
		"tgi_request_count":      (*scraper).addWork,
	},

	AssumesModel: true,

	errors: errorWords{
		badRequest: []string{`"validation"`}, // the type of an error event
		noPath:     []string{""},
	},
}
