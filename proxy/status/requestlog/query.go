package requestlog

import (
	"errors"
	"fmt"
	"maps"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"time"

	"kvca/internal/document"
	"kvca/proxy/status/accounting"
	"kvca/proxy/status/observe"
	"kvca/router/ticket"
)

const (
	// A search returns defaultLimit requests unless it asks for up to maxLimit.
	defaultLimit = 50
	maxLimit     = 1000
	// maxParameterBytes bounds a parameter, so that a query fits into a frame to the peers.
	maxParameterBytes = 512
	// anyUnanswered is the result that matches all finished requests except the answered ones.
	anyUnanswered = "unanswered"
	// unfinished is the result of a request that waits or runs.
	unfinished = "unfinished"
)

var missCauses = []string{string(ticket.MissEvicted), string(ticket.MissElsewhere), string(ticket.MissLost), string(ticket.MissChanged)}

// Query is a search for requests. A request must meet all of its conditions.
type Query struct {
	// parameters are what the query was read from. Peers read them again.
	parameters url.Values

	fields            [fields]string // each must be equal, unless it is ""
	node, backend     string
	key, stage        string
	word              string // must be a part of some text, in any case
	result, mainDelay string
	missCause         string
	status            int
	minDuration       time.Duration
	since, until      time.Time
	order             string
	limit             int
}

// ParameterError says which parameter of a query is invalid, and why.
type ParameterError struct {
	Parameter string
	Err       error
}

// ParseQuery reads the parameters of /requests. It ignores empty ones, and rejects unknown ones.
// now is the end of a period such as since=5m.
func ParseQuery(parameters url.Values, now time.Time) (*Query, *ParameterError) {
	q := &Query{parameters: url.Values{}, limit: defaultLimit}
	readers := q.readers(now)
	for _, name := range slices.Sorted(maps.Keys(parameters)) {
		if readers[name] == nil {
			known := strings.Join(slices.Sorted(maps.Keys(readers)), ", ")
			return nil, &ParameterError{fmt.Sprintf("%.40s", name), fmt.Errorf("expected one of the parameters %s", known)}
		}
		text := parameters.Get(name)
		if text == "" {
			continue
		}
		if len(text) > maxParameterBytes {
			return nil, &ParameterError{name, fmt.Errorf("expected at most %d bytes, got %d", maxParameterBytes, len(text))}
		}
		if err := readers[name](text); err != nil {
			return nil, &ParameterError{name, fmt.Errorf("expected %w, got %.40q", err, text)}
		}
		q.parameters.Set(name, text)
	}
	return q, nil
}

// reader parses a parameter's text into a query. Its error says what it expects.
type reader func(text string) error

func (q *Query) readers(now time.Time) map[string]reader {
	results := append(slices.Sorted(maps.Values(resultNames)), anyUnanswered, unfinished)
	return map[string]reader{
		"id": q.fieldReader(idField), "model": q.fieldReader(modelField), "tenant": q.fieldReader(tenantField), "user": q.fieldReader(userField),
		"node":         textReader(func(text string) { q.node = text }),
		"backend":      textReader(func(text string) { q.backend = text }),
		"key":          textReader(func(text string) { q.key = text }),
		"stage":        choiceReader([]string{observe.StageHeld, observe.StageQueued, observe.StageRunning}, func(text string) { q.stage = text }),
		"search":       textReader(func(text string) { q.word = text }),
		"result":       choiceReader(results, func(text string) { q.result = text }),
		"main_delay":   choiceReader(stageNames[:], func(text string) { q.mainDelay = text }),
		"miss_cause":   choiceReader(missCauses, func(text string) { q.missCause = text }),
		"order":        choiceReader([]string{"newest", "slowest", "first_token", "delay"}, func(text string) { q.order = text }),
		"status":       numberReader(&q.status, 100, 599),
		"limit":        numberReader(&q.limit, 1, maxLimit),
		"min_duration": durationReader(&q.minDuration),
		"since":        timeReader(&q.since, now),
		"until":        timeReader(&q.until, now),
	}
}

// fieldReader truncates the text as the log does, so that a long name finds its requests.
func (q *Query) fieldReader(f field) reader {
	return textReader(func(text string) { q.fields[f] = clip(f, text) })
}

func textReader(set func(string)) reader {
	return func(text string) error {
		set(text)
		return nil
	}
}

func choiceReader(choices []string, set func(string)) reader {
	return func(text string) error {
		if !slices.Contains(choices, text) {
			return fmt.Errorf("one of %s", strings.Join(choices, ", "))
		}
		set(text)
		return nil
	}
}

func numberReader(to *int, least, most int) reader {
	return func(text string) (err error) {
		*to, err = strconv.Atoi(text)
		if err != nil || *to < least || *to > most {
			return fmt.Errorf("a number from %d to %d", least, most)
		}
		return nil
	}
}

func durationReader(to *time.Duration) reader {
	return func(text string) (err error) {
		*to, err = document.Duration(text)
		if err != nil || *to < 0 {
			return errors.New("a duration such as 5s")
		}
		return nil
	}
}

// timeReader parses a time, or how long ago it was.
func timeReader(to *time.Time, now time.Time) reader {
	return func(text string) (err error) {
		if ago, err := document.Duration(text); err == nil && ago >= 0 {
			*to = now.Add(-ago)
			return nil
		}
		*to, err = time.Parse(time.RFC3339, text)
		if err != nil {
			return errors.New("a time such as 2030-01-31T14:00:00Z, or how long ago, such as 10m")
		}
		return nil
	}
}

// Encode returns the query for a peer's Log.Report, in under 25 kB.
func (q *Query) Encode() []byte { return []byte(q.parameters.Encode()) }

// matches reports whether a request of a node meets the conditions. It must allocate nothing, since
// the log is locked.
func (q *Query) matches(e *entry, node string, withUser bool) bool {
	if q.node != "" && q.node != node || q.backend != "" && !e.hasTried(func(id string) bool { return id == q.backend }) {
		return false
	}
	if q.key != "" && q.key != e.key || q.stage != "" && q.stage != e.stage {
		return false
	}
	return q.matchesFields(e, withUser) && q.matchesTimes(e) && q.matchesResult(e) && q.matchesWord(e, node, withUser)
}

func (q *Query) matchesFields(e *entry, withUser bool) bool {
	for f := range fields {
		want := q.fields[f]
		switch {
		case want == "":
		case f == userField && !withUser:
			return false
		case f == modelField && string(e.field(aliasField)) == want:
		case string(e.field(f)) != want:
			return false
		}
	}
	return true
}

func (q *Query) matchesTimes(e *entry) bool {
	began := time.Unix(0, e.began)
	switch {
	case !q.since.IsZero() && began.Before(q.since), !q.until.IsZero() && !began.Before(q.until):
		return false
	case q.minDuration > 0 && e.timeline.total() < q.minDuration:
		return false
	}
	return q.mainDelay == "" || q.mainDelay == stageNames[e.mainDelay]
}

func (q *Query) matchesResult(e *entry) bool {
	switch {
	case q.status != 0 && q.status != int(e.status), q.missCause != "" && q.missCause != string(e.missCause):
		return false
	case q.result == anyUnanswered:
		return e.stage == "" && e.result != accounting.Answered
	}
	return q.result == "" || q.result == e.resultName()
}

// listsUnfinished reports whether the query asks for requests that wait or run, or looks for a
// certain request.
func (q *Query) listsUnfinished() bool {
	return q.result == unfinished || q.stage != "" || q.fields[idField] != "" || q.word != ""
}

func (q *Query) matchesWord(e *entry, node string, withUser bool) bool {
	if q.word == "" {
		return true
	}
	for f := range fields {
		if (withUser || f != userField) && containsFold(e.field(f), q.word) {
			return true
		}
	}
	hasWord := func(text string) bool { return containsFold(text, q.word) }
	return hasWord(node) || hasWord(e.key) || hasWord(e.keyNote) || hasWord(e.endpoint) || hasWord(e.code) || e.hasTried(hasWord)
}

// containsFold reports whether text has word, whatever the case of their ASCII letters.
func containsFold[T string | []byte](text T, word string) bool {
	for start := 0; start+len(word) <= len(text); start++ {
		n := 0
		for n < len(word) && lower(text[start+n]) == lower(word[n]) {
			n++
		}
		if n == len(word) {
			return true
		}
	}
	return false
}

func lower(c byte) byte {
	if 'A' <= c && c <= 'Z' {
		return c + 'a' - 'A'
	}
	return c
}
