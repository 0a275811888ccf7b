package backend

import (
	"context"
	"encoding/json"
	"fmt"
	"io"
	"net/http"
	"testing"
)

// The types behind aliases keep the fields and methods of 0.3.0, or this does not compile.
var (
	_ = ModelCard{ID: "", Object: "", Created: int64(0), OwnedBy: "", Root: "", Parent: "", MaxModelLen: int64(0), Extra: map[string]json.RawMessage{}}

	_ json.Marshaler   = ModelCard{}
	_ json.Unmarshaler = new(ModelCard)
	_ fmt.Stringer     = NoFailure
	_ interface {
		error
		Unwrap() error
	} = &Error{Backend: "", Failure: NoFailure, Err: io.EOF}
	_ interface {
		Close()
		Context() context.Context
		SetBody(*http.Response, io.Reader)
	} = new(Delegated)
)

func TestReleasedConstantsKeepTheirValues(t *testing.T) {
	for want, cause := range []Cause{UnknownCause, QueueFull, TooLong, BadRequest} {
		if int(cause) != want {
			t.Errorf("cause %d has become %d", want, cause)
		}
	}
	for want, failure := range []Failure{NoFailure, ConnectFailure, BrokenConnection, HeaderTimeout, BadStatus, StreamFailure, LocalFailure} {
		if int(failure) != want {
			t.Errorf("failure %d has become %d", want, failure)
		}
	}
}
