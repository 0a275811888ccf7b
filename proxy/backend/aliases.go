package backend

import (
	"context"
	"io"
	"net/http"
	"time"

	"kvca/proxy/backend/dialect"
	"kvca/proxy/backend/health"
	"kvca/proxy/backend/upstream"
)

// These names belong to packages below internal. No other code of this package may name an engine.

// The values of Config.KVTransfer.
const (
	TransferNIXL     = dialect.TransferNIXL
	TransferMooncake = dialect.TransferMooncake
	TransferSGLang   = dialect.TransferBootstrap
)

// ModelCard is what engines say of a model at /v1/models.
type ModelCard = dialect.ModelCard

// Cause is why an engine answered with an error, as far as its status and text tell.
type Cause = dialect.Cause

// The causes. Only UnknownCause and Unavailable may count toward the breaker.
const (
	UnknownCause = dialect.UnknownCause
	QueueFull    = dialect.QueueFull
	TooLong      = dialect.TooLong
	BadRequest   = dialect.BadRequest
	Paused       = dialect.Paused
	NoSuchRank   = dialect.NoSuchRank
	Unavailable  = dialect.Unavailable
	LoadFailed   = dialect.LoadFailed
)

// ParseCause returns the cause of an error with this status and text. status is 0 for an error event
// that has no number.
func ParseCause(status int, text []byte) Cause { return dialect.ParseCause(status, text) }

// MeansFullQueue reports whether the text of an engine's 503 or 429 says that it has too much work.
func MeansFullQueue(text []byte) bool { return dialect.MeansFullQueue(text) }

// IsOllama reports whether the engine is Ollama.
func (b *Backend) IsOllama() bool { return b.Dialect() == dialect.Ollama }

// Failure is the kind of a failed request, for the circuit breaker and for retries.
type Failure = upstream.Failure

// The kinds of failure.
const (
	NoFailure        = upstream.NoFailure
	ConnectFailure   = upstream.ConnectFailure
	BrokenConnection = upstream.BrokenConnection
	HeaderTimeout    = upstream.HeaderTimeout
	BadStatus        = upstream.BadStatus
	StreamFailure    = upstream.StreamFailure
	LocalFailure     = upstream.LocalFailure
)

// Error is a failed exchange with a backend.
type Error = upstream.Error

// Errors of Do, of PostOnce, and of reading their responses.
var (
	ErrLost            = upstream.ErrLost
	ErrPaused          = upstream.ErrPaused
	ErrIncompleteBody  = upstream.ErrIncompleteBody
	ErrStaleConnection = upstream.ErrStaleConnection
)

// Delegated is a request that another proxy sends to a backend.
type Delegated = upstream.Delegated

// Work describes a request that makes an engine compute.
type Work = upstream.Work

// WithWork marks the requests that are sent with the returned context.
func WithWork(ctx context.Context, w *Work) context.Context { return upstream.WithWork(ctx, w) }

// MarkOutput says that a response has had its first output.
func MarkOutput(body io.Reader) { upstream.MarkOutput(body) }

// Classify names the failure of an exchange, by the error of Do or of a read, and the status if one came.
func Classify(err error, status int) Failure { return upstream.Classify(err, status) }

// LimitPauses makes a read of a response's body fail with ErrPaused once it has waited for limit.
func LimitPauses(body io.Reader, limit time.Duration) { upstream.LimitPauses(body, limit) }

// CopyError returns a copy of an error response of Do that lives in memory alone, or nil for another response.
func CopyError(resp *http.Response) *http.Response { return upstream.CopyError(resp) }

// IsIncompleteError reports whether reading the body of an error response would end in ErrIncompleteBody.
func IsIncompleteError(resp *http.Response) bool { return upstream.IsIncompleteError(resp) }

// ReasonNoModelList is the Status.Reason of a backend whose list of models has never been read.
const ReasonNoModelList = health.ReasonNoModelList

// ReasonKeyRefused is the Status.Reason of a healthy backend that wants a key, or another one.
const ReasonKeyRefused = health.ReasonKeyRefused

// SlowStart is the share of its weight at which a backend may be loaded that
// returned from an outage some time ago.
func SlowStart(passed, whole time.Duration) float64 { return health.SlowStart(passed, whole) }

// ReasonFailing is the Status.Reason of a healthy backend whose breaker would be open, if enough other
// backends remained. It lasts until the next whole answer.
const ReasonFailing = health.ReasonFailing

// Effect is what a control request does to an engine's scheduler.
// See [health.Effect] for its values.
type Effect = health.Effect

// The effects.
const (
	NoEffect = health.NoEffect
	Occupies = health.Occupies
	Resumes  = health.Resumes
	Pauses   = health.Pauses
)
