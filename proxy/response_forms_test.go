package proxy

import (
	"compress/flate"
	"compress/gzip"
	"compress/zlib"
	"io"
	"net/http"
	"strings"
	"testing"
	"time"

	"kvca/proxy/status/observe"
)

func (f *virtualFleet) wantBilledOnce(r *observe.Record) {
	f.Helper()
	if r.Attempts != 1 || r.End != observe.EndWhole || r.PromptTokens != 700 || r.CachedTokens != 512 || r.OutputTokens != 2 || r.OutputEstimated {
		f.Errorf("the record is %+v", r)
	}
}

func TestStreamUnderAnyContentTypeArrivesAsItIsSentAndIsBilledOnce(t *testing.T) {
	for _, kind := range []string{"text/plain", "application/json", ""} {
		var last lastRecord
		atBothDoors(t, "type "+kind, func(f *virtualFleet) {
			mislabelled := streamAPIs["chat"]
			mislabelled.contentType = kind
			f.add("a", mislabelled.sends("id: 1\n"+chunk, delayed(10*time.Second, func(w http.ResponseWriter, _ *http.Request) { io.WriteString(w, lastOnes) })))
			began := time.Now()
			resp, err := f.http.Post("http://gateway"+chatPath, "application/json", strings.NewReader(mislabelled.body("hi")))
			f.must(err)
			defer resp.Body.Close()
			if _, err := io.ReadFull(resp.Body, make([]byte, len("id: 1\n"+chunk))); err != nil || time.Since(began) > time.Second {
				f.Errorf("the first event came after %v with error %v", time.Since(began), err)
			}
			if rest, err := io.ReadAll(resp.Body); err != nil || string(rest) != lastOnes {
				f.Errorf("the rest is %q with error %v", rest, err)
			}
			time.Sleep(time.Second)
			f.wantBilledOnce(last.Load())
			if !last.Load().Streamed {
				f.Error("the record shows no stream")
			}
		}, last.option())
	}
}

func TestMislabelledStreamFollowsKeepalives(t *testing.T) {
	inVirtualFleet(t, "with a byte order mark", func(f *virtualFleet) {
		f.add("a", delayed(time.Minute, answers(200, "text/plain", "\ufeff"+chunk+lastOnes)))
		if r := f.ask(chatPath, streamAPIs["chat"].body("hi")); r.err != nil || r.text != chunk+lastOnes {
			f.Error(r)
		}
	})
}

type compressor interface {
	io.WriteCloser
	Flush() error
}

// compresses sends the parts a second apart in a content coding, whatever the request accepts.
func compresses(coding, contentType string, parts ...string) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		w.Header().Set("Content-Encoding", strings.TrimPrefix(coding, "raw "))
		answers(200, contentType, "")(w, r)
		raw, _ := flate.NewWriter(w, flate.DefaultCompression)
		packed := map[string]compressor{"gzip": gzip.NewWriter(w), "x-gzip": gzip.NewWriter(w), "deflate": zlib.NewWriter(w), "raw deflate": raw}[coding]
		defer packed.Close()
		for _, part := range parts {
			io.WriteString(packed, part)
			packed.Flush()
			w.(http.Flusher).Flush()
			time.Sleep(time.Second)
		}
	}
}

func TestCompressedResponseIsDecodedAndBilled(t *testing.T) {
	const body = `{"choices":[{"text":"x"}],"usage":{"prompt_tokens":700,"completion_tokens":2,"prompt_tokens_details":{"cached_tokens":512}}}`
	for _, coding := range []string{"gzip", "x-gzip", "deflate", "raw deflate"} {
		var last lastRecord
		atBothDoors(t, coding, func(f *virtualFleet) {
			e := f.add("a", compresses(coding, "application/json", body))
			if r := f.ask(chatPath, chat("hi"), "Accept-Encoding", "br"); r.text != body || r.header["Content-Encoding"] != nil {
				f.Error(r)
			}
			f.wantBilledOnce(last.Load())
			e.answer(compresses(coding, eventStream, chunk, lastOnes))
			if r := f.ask(chatPath, streamAPIs["chat"].body("hi")); r.text != chunk+lastOnes || last.Load().FirstByte >= time.Second {
				f.Errorf("%v, with its first output after %v", r, last.Load().FirstByte)
			}
			f.wantBilledOnce(last.Load())
		}, last.option())
	}
}

// sendsSpaceFor sends a line feed each second, as providers do while they work on a non-streaming request, and then the body.
func sendsSpaceFor(seconds int, body string) http.HandlerFunc {
	return func(w http.ResponseWriter, r *http.Request) {
		for range seconds {
			answers(200, "application/json", "\n")(w, r)
			time.Sleep(time.Second)
		}
		io.WriteString(w, body)
	}
}

func TestErrorBehindWhiteSpaceIsStillAnError(t *testing.T) {
	failure := `{"error":{"message":"no capacity","metadata":"` + strings.Repeat("x", 200) + `"}}`
	inVirtualFleet(t, "soon", func(f *virtualFleet) {
		f.add("a", sendsSpaceFor(5, failure))
		f.want(f.ask(chatPath, chat("hi")), 502, "no capacity")
	})
	inVirtualFleet(t, "after the status has gone to a waiting client", func(f *virtualFleet) {
		f.add("a", sendsSpaceFor(40, failure))
		r := f.ask(chatPath, chat("hi"))
		if r.status != 200 || r.err == nil || codeOf(f, r.text) != "backend_failed" {
			f.Error(r)
		}
	})
	inVirtualFleet(t, "a slow response passes", func(f *virtualFleet) {
		f.add("a", sendsSpaceFor(40, saying("fine")))
		if r := f.ask(chatPath, chat("hi")); r.err != nil || strings.TrimSpace(r.text) != saying("fine") {
			f.Error(r)
		}
	})
}
