package tokens

import (
	"context"
	"errors"
	"fmt"
	"io"
	"net/http"
	"strings"

	"kvca/state/cbr"
)

// call is one tokenization request to one engine.
type call struct {
	engine   Engine
	endpoint cbr.Endpoint
	body     []byte // the client's request
	limit    int    // token ids
	media    int    // length of a body that has media, else 0
}

// unreachableError is an engine that could not be asked, or broke off: another one
// may do.
type unreachableError struct{ err error }

func (e *unreachableError) Error() string { return e.err.Error() }
func (e *unreachableError) Unwrap() error { return e.err }

// statusError is an answer with an error status.
type statusError struct {
	target string
	status int
	text   string
}

func (e *statusError) Error() string {
	return fmt.Sprintf("%s: status %d: %s", e.target, e.status, e.text)
}

// errNoTokens is a well-formed answer without tokens: the engine uses that path for something else.
var errNoTokens = errors.New("the answer has no tokens")

// isUnsupported reports whether an error means that the engine lacks the method. If the method has
// worked before, some errors are blamed on the request instead.
func isUnsupported(err error, worked bool) bool {
	var s *statusError
	if !errors.As(err, &s) {
		return errors.Is(err, errNoTokens) && !worked
	}
	switch s.status {
	case http.StatusNotFound, http.StatusForbidden, http.StatusMethodNotAllowed, http.StatusNotImplemented:
		return true
	case http.StatusUnprocessableEntity, http.StatusUnsupportedMediaType:
		return !worked
	}
	return false
}

// tryNextEngine reports whether another engine should be asked.
func tryNextEngine(err error) bool {
	var u *unreachableError
	var s *statusError
	return errors.As(err, &u) || errors.As(err, &s) && s.status >= 500 && s.status != http.StatusNotImplemented
}

// asJSON is shared and must not be changed.
var asJSON = http.Header{"Content-Type": {"application/json"}, "Accept": {"application/json"}}

// fetchTokens is post for an answer that must have tokens.
func (c *call) fetchTokens(ctx context.Context, target string, body []byte, read func(*answerReader) (tokenResult, error)) (f tokenResult, err error) {
	err = c.post(ctx, target, body, func(a *answerReader) (err error) {
		f, err = read(a)
		return err
	})
	return needTokens(f, err)
}

// post asks and reads the answer.
func (c *call) post(ctx context.Context, target string, body []byte, read func(*answerReader) error) error {
	resp, err := c.engine.Do(ctx, http.MethodPost, target, asJSON, body)
	if err != nil {
		return &unreachableError{fmt.Errorf("ask %s: %w", c.engine.ID(), err)}
	}
	defer resp.Body.Close()
	if resp.StatusCode != http.StatusOK {
		return &statusError{target: c.engine.ID() + target, status: resp.StatusCode, text: excerpt(resp.Body)}
	}
	watched := &errorRecorder{r: resp.Body}
	most := answerBytes(c.limit, c.media)
	bounded := &io.LimitedReader{R: watched, N: most}
	err = read(newAnswerReader(bounded, c.limit))
	switch {
	case err != nil && watched.err != nil:
		return &unreachableError{fmt.Errorf("ask %s: %w", c.engine.ID(), watched.err)}
	case err != nil && bounded.N <= 0:
		return fmt.Errorf("%s%s: the answer exceeds %d bytes, more than the tokens of this prompt can take", c.engine.ID(), target, most)
	case err != nil:
		return fmt.Errorf("%s%s: %w", c.engine.ID(), target, err)
	}
	// Drain the trailing newline, so that the connection can be reused.
	_, _ = io.CopyN(io.Discard, resp.Body, 1<<10)
	return nil
}

// errorRecorder keeps a read error, to tell a truncated answer from a malformed one.
type errorRecorder struct {
	r   io.Reader
	err error
}

func (w *errorRecorder) Read(b []byte) (int, error) {
	n, err := w.r.Read(b)
	if err != nil && err != io.EOF { // as io.Reader has it, unwrapped
		w.err = err
	}
	return n, err
}

// excerpt is the beginning of an error's text, for messages.
func excerpt(r io.Reader) string {
	text, _ := io.ReadAll(io.LimitReader(r, 256))
	return strings.ToValidUTF8(strings.TrimSpace(string(text)), "?")
}

// needTokens is the last step of every dialect.
func needTokens(f tokenResult, err error) (tokenResult, error) {
	if err == nil && len(f.tokens) == 0 {
		err = errNoTokens
	}
	return f, err
}
