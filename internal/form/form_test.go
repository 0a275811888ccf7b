package form

import (
	"bytes"
	"io"
	"mime"
	"mime/multipart"
	"strings"
	"testing"
)

func TestFieldsOfForms(t *testing.T) {
	const b = "--b\r\n"
	field := func(value string) string {
		return "Content-Disposition: form-data; name=\"model\"\r\n\r\n" + value + "\r\n"
	}
	for body, want := range map[string][]string{
		"":                       {},
		b + field("m") + "--b--": {"m"},
		"before\r\n" + b + field("m") + "--b--\r\nafter":                 {"m"},
		"--b \t\r\n" + field("m") + "--b":                                {}, // cut off
		b + field("") + "--b--":                                          {""},
		b + field("a") + b + field("b") + "--b--":                        {"a", "b"},
		b + field("a\r\n--bb") + "--b--":                                 {"a\r\n--bb"},
		b + "\r\nno header\r\n" + b + field("m") + "--b--":               {"m"},
		b + "\r\n" + b + field("m") + "--b--":                            {"m"},
		b + "content-disposition:form-data;name=model\r\n\r\nm\r\n--b--": {"m"},
		b + "Content-Disposition: form-data; name=x\r\n\r\nm\r\n--b--":   {},
		b + "Content-Disposition: ;;;\r\n\r\nm\r\n--b--":                 {},
		b + strings.Repeat("x", MaxPartHeader) + "\r\n\r\nm\r\n--b--":    {},
		"--b--" + field("m"):                                             {},
	} {
		got := []string{}
		spans, _ := Fields([]byte(body), "b", "model")
		for _, span := range spans {
			got = append(got, body[span[0]:span[1]])
		}
		if strings.Join(got, "|") != strings.Join(want, "|") || len(got) != len(want) {
			t.Errorf("%.100q: %q, want %q", body, got, want)
		}
	}
}

// For any input, the spans must be in order and within the body. If Go's multipart reader accepts
// the form, both must find the same fields.
func FuzzFormFields(f *testing.F) {
	f.Add([]byte("--b\r\nContent-Disposition: form-data; name=\"file\"; filename=\"a.mp3\"\r\n\r\nx\r\n--y\r\n--b--\r\n"), "b")
	f.Add([]byte("--b\r\nContent-Disposition: form-data; name=\"model\"\r\n\r\nm\r\n--b--\r\n"), "b")
	f.Add([]byte("--b\r\n\r\n\r\n--b--"), "b")
	f.Fuzz(func(t *testing.T, body []byte, boundary string) {
		last := 0
		var got []string
		spans, _ := Fields(body, boundary, "model")
		for _, span := range spans {
			if span[0] < last || span[1] < span[0] || span[1] > len(body) {
				t.Fatalf("spans %v of %d bytes", span, len(body))
			}
			last = span[1]
			got = append(got, string(body[span[0]:span[1]]))
		}
		theirs, whole := readForm(body, boundary)
		if whole && strings.Join(got, "\x00") != strings.Join(theirs, "\x00") {
			t.Fatalf("fields %q, but Go reads %q", got, theirs)
		}
	})
}

// readForm reads the fields with Go's multipart reader. That reader accepts bare line feeds, folded
// headers and long headers, which engines do not, so readForm skips such forms.
func readForm(body []byte, boundary string) (fields []string, whole bool) {
	if bytes.Contains(body, []byte("\n ")) || bytes.Contains(body, []byte("\n\t")) {
		return nil, false
	}
	if boundary == "" || bytes.Count(body, []byte("\n")) != bytes.Count(body, []byte("\r\n")) || strings.TrimSpace(boundary) != boundary || len(body) > MaxPartHeader {
		return nil, false
	}
	r := multipart.NewReader(bytes.NewReader(body), boundary)
	for {
		part, err := r.NextRawPart()
		if err == io.EOF {
			return fields, true
		}
		if err != nil {
			return nil, false
		}
		value, err := io.ReadAll(part)
		if err != nil {
			return nil, false
		}
		if len(part.Header["Content-Disposition"]) > 1 {
			return nil, false
		}
		// Go requires the disposition "form-data", but engines do not check it.
		if _, params, err := mime.ParseMediaType(part.Header.Get("Content-Disposition")); err == nil && params["name"] == "model" {
			fields = append(fields, string(value))
		}
	}
}
