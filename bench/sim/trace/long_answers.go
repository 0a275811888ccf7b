package trace

// LongAnswerOptions describes a reasoning service: single questions after a few long shared
// prompts, whose responses take far longer than their prefill.
type LongAnswerOptions struct {
	Name string
	Seed uint64

	// Requests arrive at Rate a second, Poisson. Rate must be above 0.
	Requests int
	Rate     float64

	// Prompts is the number of shared prompts; 0 means 1. Each is used half as often as the one
	// before, and the last as often as the one before it: four have 50, 25, 12.5 and 12.5 % of the
	// requests.
	Prompts int
	// PromptTokens is the length of a shared prompt. It is followed by QuestionTokens that are
	// unique to each request.
	PromptTokens   int
	QuestionTokens int

	// MedianAnswerTokens is the median of the log-normal response lengths, which are capped at
	// 16,000 tokens. The mean is about 1.5 times the median.
	MedianAnswerTokens int
}

// These are two workloads with long responses. Either keeps eight engines of the 32B profile busy.
var (
	// SharedPrompts has four system prompts of 12,288 tokens.
	SharedPrompts = LongAnswerOptions{
		Name: "long-answers", Requests: 4000, Rate: 1 / 0.6, Prompts: 4, PromptTokens: 12_288, QuestionTokens: 412, MedianAnswerTokens: 1500,
	}
	// SharedDocument has the same document of 30,000 tokens in every request.
	SharedDocument = LongAnswerOptions{
		Name: "one-document", Requests: 2000, Rate: 1 / 1.2, Prompts: 1, PromptTokens: 30_000, QuestionTokens: 412, MedianAnswerTokens: 1500,
	}
)

const (
	// maxAnswerTokens is the clients' limit on a long response.
	maxAnswerTokens = 16_000
	// spreadAnswers is the standard deviation of the logarithm of a long response's length.
	spreadAnswers = 0.9
)

// LongAnswers generates the workload, with each request in a separate session.
func LongAnswers(o LongAnswerOptions) *Trace {
	t := &Trace{Name: o.Name}
	arrivals := seeded(o.Seed, 0)
	at := 0.0
	for i := range o.Requests {
		at += arrivals.gap(o.Rate)
		start := seconds(min(at, maxTime.Seconds()))
		t.Sessions = append(t.Sessions, Session{Start: start, Requests: []Request{o.request(uint64(i) + 1)}})
	}
	return t
}

func (o LongAnswerOptions) request(serial uint64) Request {
	d := seeded(o.Seed, serial)
	answer := answerTokens(d.logNormal(float64(o.MedianAnswerTokens), spreadAnswers))
	prompt := 0
	for prompt < o.Prompts-1 && d.IntN(2) == 1 {
		prompt++
	}
	var p text
	p.message(mix(systemKind, uint64(prompt)), o.PromptTokens)
	p.message(mix(questionKind, o.Seed, serial), o.QuestionTokens)
	return p.request(answer)
}

// answerTokens caps the length of a long response.
func answerTokens(length float64) int { return int(min(length+1, maxAnswerTokens)) }
