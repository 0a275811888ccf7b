package answer

import (
	"bytes"
	"encoding/json"
	"slices"
)

// Defect says why the client must not get an answer, although it has a status of success.
type Defect uint8

// The defects.
const (
	NoDefect Defect = iota
	// NotJSON is a body such as a web page, an empty one, or JSON that stops short.
	NotJSON
	// OnlyError is a body that has an error in place of an answer. Scanner.ErrorText and Scanner.Cause say which.
	OnlyError
	// NoResult is an empty object, or a notice in place of an answer, such as {"message": "Unauthorized"}.
	NoResult
	// OtherModel was written by another model of the fleet.
	OtherModel
)

var defectTexts = [...]string{
	NotJSON: "a body that is no whole JSON", OnlyError: "an error under a status of success",
	NoResult: "JSON that is no answer of this API", OtherModel: "another model's answer",
}

// String says what the backend has sent, without any words of its own.
func (d Defect) String() string { return defectTexts[d] }

func (w *Scanner) markDefect(d Defect) {
	if w.Defect == NoDefect {
		w.Defect = d
		w.suspend()
	}
}

// Engine knows the names of the models at the backend that answers.
type Engine interface {
	// IsOtherModel reports whether an answer that names one model can't be from the model that was asked for.
	IsOtherModel(asked, answered string) bool
}

// checkModel takes the first name that an answer gives its model, as a JSON string has it.
func (w *Scanner) checkModel(name []byte) {
	asked := w.askedModel
	w.askedModel = ""
	if asked == "" || asked == string(name) || w.begun {
		return
	}
	if w.engine.IsOtherModel(asked, unquote(name)) {
		w.markDefect(OtherModel)
	}
}

func unquote(content []byte) string {
	if bytes.IndexByte(content, '\\') < 0 {
		return string(content)
	}
	var text string
	_ = json.Unmarshal(slices.Concat([]byte(`"`), content, []byte(`"`)), &text) // a malformed name is that of no model
	return text
}
