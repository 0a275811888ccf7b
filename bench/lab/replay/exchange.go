package main

import (
	"bytes"
	"cmp"
	"encoding/json"
	"fmt"
	"hash/crc32"
	"maps"
	"math/rand/v2"
	"mime/multipart"
	"net/http"
	"slices"
	"strings"
)

// exchange is one request with the response that the engine is scripted to give.
type exchange struct {
	id       string
	setup    setup
	api      *api
	isStream bool
	variants []*variant
	tenant   string
	prompt   string
	words    []string
}

func (x *exchange) String() string {
	parts := []string{x.setup.String()}
	if x.api != nil {
		parts = append(parts, x.api.path)
	}
	if x.isStream {
		parts = append(parts, "stream")
	}
	for _, v := range x.variants {
		parts = append(parts, v.name)
	}
	return strings.Join(parts, ", ")
}

// has reports whether the exchange has one of the variants.
func (x *exchange) has(variants ...*variant) bool {
	return slices.ContainsFunc(variants, func(v *variant) bool { return slices.Contains(x.variants, v) })
}

// mixedExchanges is how many exchanges of a setup combine random variants of the request and of the response.
const mixedExchanges = 12

// singleVariants returns the variants that a setup tries with every API. The others appear only in random combinations, which keeps
// the check short.
func singleVariants(s setup) []*variant {
	switch {
	case s.queues:
		return nil
	case s.tenancy == noTenants:
		return slices.Concat(requestContents, requestFramings, responseContents, responseFramings, failures)
	case s.tenancy == oneTenant:
		return slices.Concat(requestContents, responseContents)
	}
	return slices.Concat(requestContents, requestFramings, responseContents)
}

// drawExchanges returns a setup's traffic: each API with each of singleVariants that fits it, and some random combinations. The seed
// chooses the texts, the combinations and the order.
func drawExchanges(s setup, seed uint64) []*exchange {
	random := rand.New(rand.NewPCG(seed, uint64(crc32.ChecksumIEEE([]byte(s.String())))))
	var plain, all []*exchange
	for _, a := range s.dialect.apis {
		if a.response != nil {
			plain = append(plain, &exchange{setup: s, api: a})
		}
		if a.events != nil {
			plain = append(plain, &exchange{setup: s, api: a, isStream: true})
		}
	}
	for _, x := range plain {
		all = append(all, x.with())
		for _, v := range x.fitting(singleVariants(s)) {
			all = append(all, x.with(v))
		}
	}
	for range mixedExchanges {
		x := plain[random.IntN(len(plain))].with()
		for _, group := range [][]*variant{requestContents, requestFramings, slices.Concat(responseContents, responseFramings)} {
			if fitting := x.fitting(group); len(fitting) > 0 {
				x.variants = append(x.variants, fitting[random.IntN(len(fitting))])
			}
		}
		all = append(all, x)
	}
	random.Shuffle(len(all), func(i, j int) { all[i], all[j] = all[j], all[i] })
	for i, x := range all {
		x.id = fmt.Sprintf("replay%04d", i)
		x.tenant = s.tenancy.pick(i)
		x.prompt = x.id + strings.Join(drawWords(random, 20+random.IntN(200)), "")
		x.words = drawWords(random, 2+random.IntN(6))
	}
	return all
}

func (x *exchange) with(variants ...*variant) *exchange {
	changed := *x
	changed.variants = variants
	return &changed
}

func (x *exchange) fitting(variants []*variant) []*variant {
	return slices.DeleteFunc(slices.Clone(variants), func(v *variant) bool { return !v.fits(x) })
}

// vocabulary includes text that looks like a part of a response, which a gateway must not take for one.
var vocabulary = strings.Split(`the|handbook|says|that|every|order|needs|two|signatures|café|東京|🙂|<b>|"usage":|"error"|data: [DONE]|\|`+"\n", "|")

func drawWords(random *rand.Rand, count int) []string {
	words := make([]string, count)
	for i := range words {
		words[i] = " " + vocabulary[random.IntN(len(vocabulary))]
	}
	return words
}

// request is what the client sends.
type request struct {
	header http.Header
	body   []byte
	// isChunked leaves out the body's length.
	isChunked bool
	isHTTP2   bool
}

// text returns the prompt as the variants have changed it.
func (x *exchange) text() string {
	text := x.prompt
	for _, v := range x.variants {
		if v.prompt != nil {
			text = v.prompt(text)
		}
	}
	return text
}

func (x *exchange) request() request {
	fields := x.api.request(x.setup.dialect.model, x.text())
	if x.api.generates() {
		fields["stream"] = x.isStream
	}
	for _, v := range x.variants {
		if v.fields != nil {
			v.fields(fields)
		}
	}
	r := request{body: encode(fields), header: http.Header{"Content-Type": {"application/json"}, "X-Request-Id": {x.id}}}
	if x.api.isForm {
		r.body = encodeForm(fields)
		r.header.Set("Content-Type", "multipart/form-data; boundary="+formBoundary)
	}
	if x.tenant != "" {
		r.header.Set("Authorization", "Bearer "+keyOf(x.tenant))
	}
	for _, v := range x.variants {
		if v.request != nil {
			v.request(&r)
		}
	}
	return r
}

func encode(value any) []byte {
	text, err := json.Marshal(value)
	if err != nil {
		panic(err) // the scripts have only plain values
	}
	return text
}

const formBoundary = "replay-boundary"

// encodeForm writes to memory, which cannot fail.
func encodeForm(fields object) []byte {
	var body bytes.Buffer
	form := multipart.NewWriter(&body)
	_ = form.SetBoundary(formBoundary)
	for _, name := range slices.Sorted(maps.Keys(fields)) {
		if name == "file" {
			file, _ := form.CreateFormFile(name, "speech.wav")
			fmt.Fprint(file, "RIFF\x00\xff\r\n--", fields[name])
		} else {
			_ = form.WriteField(name, fmt.Sprint(fields[name]))
		}
	}
	_ = form.Close()
	return body.Bytes()
}

// How the engines count a prompt: its text, and what the chat template adds.
const (
	bytesPerToken  = 4
	templateTokens = 8
)

// result returns what the engine computes for the exchange.
func (x *exchange) result() result {
	d := x.setup.dialect
	r := result{id: x.id, model: cmp.Or(d.reportedModel, d.model), words: x.words, prompt: len(x.text())/bytesPerToken + templateTokens, output: len(x.words)}
	for _, v := range x.variants {
		if v.result != nil {
			v.result(&r)
		}
	}
	return r
}

// response is what the engine sends.
type response struct {
	status int
	header http.Header
	// parts are flushed one by one. A single part gets a Content-Length.
	parts []string
	// endsByClosing ends the body by closing the connection, without a length or chunks.
	endsByClosing bool
}

// documents returns the JSON documents of the response: its events, or its whole body.
func (x *exchange) documents(streamsUsage bool) []object {
	r := x.result()
	r.streamsUsage = streamsUsage
	var documents []object
	if x.isStream {
		documents = x.api.events(r)
	} else {
		documents = []object{x.api.response(r)}
	}
	for _, v := range x.variants {
		if v.documents != nil {
			documents = v.documents(documents)
		}
	}
	return documents
}

func (x *exchange) response(streamsUsage bool) response {
	documents := x.documents(streamsUsage)
	r := jsonResponse(http.StatusOK, documents[0])
	if x.isStream {
		r = streamResponse(x.api.format, documents)
	}
	for _, v := range x.variants {
		if v.response != nil {
			v.response(&r)
		}
	}
	return r
}

func jsonResponse(status int, body any) response {
	return response{status: status, header: http.Header{"Content-Type": {"application/json"}}, parts: []string{string(encode(body))}}
}

func errorResponse(status int, kind, message string) response {
	return jsonResponse(status, object{"error": object{"type": kind, "message": message}})
}

func streamResponse(format streamFormat, events []object) response {
	r := response{status: http.StatusOK, header: http.Header{"Content-Type": {"text/event-stream"}}}
	for _, event := range events {
		switch format {
		case jsonLines:
			r.header.Set("Content-Type", "application/x-ndjson")
			r.parts = append(r.parts, fmt.Sprintf("%s\n", encode(event)))
		case namedEvents:
			r.parts = append(r.parts, fmt.Sprintf("event: %s\ndata: %s\n\n", event["type"], encode(event)))
		default:
			r.parts = append(r.parts, fmt.Sprintf("data: %s\n\n", encode(event)))
		}
	}
	if format == eventsUntilDone {
		r.parts = append(r.parts, "data: [DONE]\n\n")
	}
	return r
}
