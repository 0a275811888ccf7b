package backend

import "kvca/proxy/internal/dialect"

// This file forwards released names to the packages that implement them. It is the only one here whose
// code may name an engine.

// The values of Config.KVTransfer.
const (
	TransferNIXL   = dialect.TransferNIXL
	TransferSGLang = dialect.TransferBootstrap
)

// ModelCard is what engines say of a model at /v1/models.
type ModelCard = dialect.ModelCard

// Cause is why an engine answered with an error, as far as its status and text tell.
type Cause = dialect.Cause

// The causes. Only an error of an unknown cause may count toward the breaker.
const (
	UnknownCause = dialect.UnknownCause
	QueueFull    = dialect.QueueFull
	TooLong      = dialect.TooLong
	BadRequest   = dialect.BadRequest
)

// ParseCause returns the cause of an error with this status and text. status is 0 for an error event
// that has no number.
func ParseCause(status int, text []byte) Cause { return dialect.ParseCause(status, text) }

// MeansFullQueue reports whether the text of an engine's 503 or 429 says that it has too much work.
func MeansFullQueue(text []byte) bool { return dialect.MeansFullQueue(text) }

// IsOllama reports whether the engine is Ollama.
func (b *Backend) IsOllama() bool { return b.Dialect() == dialect.Ollama }
