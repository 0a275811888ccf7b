package combinations

import (
	"bufio"
	"context"
	"fmt"
	"io"
	"net/http"
	"strings"
	"time"
)

// limitBodies sets a --body-budget that a few uploads can fill, and that the calm traffic stays far below.
func (s *scenario) limitBodies() {
	s.maxBodyBytes = 1 << 20
	s.settings["max-body-bytes"], s.settings["body-budget"] = "1MiB", "4MiB"
}

// fillBodyBudget starts uploads of the maximum size until the node rejects one. It returns their
// number and the error response, which says how many bytes the node has buffered.
func (w *world) fillBodyBudget(g *gateway) string {
	const maxUploads = 20
	start := fmt.Sprintf("POST %s HTTP/1.1\r\nHost: kvca\r\nContent-Type: application/json\r\nContent-Length: %d\r\n\r\n{%s",
		chatAPI.path, w.maxBodyBytes, strings.Repeat(" ", w.maxBodyBytes/8))
	defer time.Sleep(time.Second) // let the node notice that the uploads have ended
	for uploads := range maxUploads {
		conn, err := w.network.Host("client").Dial(context.Background(), w.address(g.name)+trustedPort)
		w.must(err)
		defer conn.Close()
		conn.SetDeadline(time.Now().Add(30 * time.Millisecond)) // all uploads together take less than --upload-idle
		io.WriteString(conn, start)                             // the write may fail if the node rejects the upload
		conn.SetDeadline(time.Now().Add(10 * time.Millisecond))
		if resp, err := http.ReadResponse(bufio.NewReader(conn), nil); err == nil {
			refusal, _ := io.ReadAll(resp.Body)
			return fmt.Sprintf("%d uploads, and then %s", uploads, refusal)
		}
	}
	return "any number of uploads"
}

// watchBodyBudget measures how many uploads a fresh node accepts. It returns a check that every
// node still accepts as many, so that no budget has leaked.
func (w *world) watchBodyBudget() (check func()) {
	if w.maxBodyBytes == 0 {
		return func() {}
	}
	fresh := w.fillBodyBudget(w.running()[0])
	return func() {
		for _, g := range w.running() {
			got := w.fillBodyBudget(g)
			w.expect(promiseBodyBudget, got == fresh && strings.Contains(got, "gateway_busy"), "%s takes %s\nA fresh node took %s", g.name, got, fresh)
		}
	}
}
