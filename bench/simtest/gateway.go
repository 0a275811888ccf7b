package simtest

import (
	"context"
	"fmt"
	"io"
	"net/http"
	"os"
	"strings"
	"testing"
	"time"

	"go.uber.org/goleak"
)

// gatewayLimit bounds every wait for a gateway; none comes near it.
const gatewayLimit = 20 * time.Second

// Gateway is a whole kvca node.
type Gateway interface {
	Run(context.Context) error
	ClientURL() string
	AdminURL() string
}

// RunningGateway is a gateway that runs until its test ends.
type RunningGateway struct {
	Stop    context.CancelFunc
	Ended   chan error
	Client  *http.Client
	gateway Gateway
}

// StartGateway runs a node until the test ends, and returns when it is ready.
func StartGateway(t *testing.T, n Gateway, client *http.Client) *RunningGateway {
	t.Helper()
	ctx, stop := context.WithCancel(context.Background())
	r := &RunningGateway{gateway: n, Stop: stop, Ended: make(chan error, 1), Client: client}
	go func() { r.Ended <- n.Run(ctx); close(r.Ended) }()
	t.Cleanup(func() {
		r.Client.CloseIdleConnections() // a server gives an open HTTP/2 connection a second to close
		stop()
		Receive(t, r.Ended)
	})
	r.WaitForStatus(t, "/readyz", http.StatusOK)
	return r
}

// WaitForStatus waits for a status of the admin API.
func (r *RunningGateway) WaitForStatus(t *testing.T, path string, status int) {
	t.Helper()
	for end := time.Now().Add(gatewayLimit); time.Now().Before(end); time.Sleep(time.Millisecond) {
		answer, err := r.Client.Get(r.gateway.AdminURL() + path)
		if err != nil {
			t.Fatal(err)
		}
		answer.Body.Close()
		if answer.StatusCode == status {
			return
		}
	}
	t.Fatalf("%s is not %d", path, status)
}

// WaitForEnd waits for the node's end and returns what it ended with.
func (r *RunningGateway) WaitForEnd(t *testing.T) error {
	t.Helper()
	select {
	case err := <-r.Ended:
		return err
	case <-time.After(gatewayLimit):
		t.Fatal("the node does not end")
		return nil
	}
}

// Chat posts a chat completion and returns the response and its body.
func (r *RunningGateway) Chat(t *testing.T, body string) (*http.Response, string) {
	t.Helper()
	answer, err := r.Client.Post(r.gateway.ClientURL()+"/v1/chat/completions", "application/json", strings.NewReader(body))
	if err != nil {
		t.Fatal(err)
	}
	defer answer.Body.Close()
	text, err := io.ReadAll(answer.Body)
	if err != nil {
		t.Fatal(err)
	}
	return answer, string(text)
}

// RunAndCheckLeaks is a TestMain that fails if goroutines are left. It waits longer than
// goleak does, since memberlist does not wait for a probe that is under way.
func RunAndCheckLeaks(m *testing.M) {
	code := m.Run()
	left := goleak.Find()
	for end := time.Now().Add(gatewayLimit); left != nil && time.Now().Before(end); {
		left = goleak.Find()
	}
	if left != nil {
		fmt.Fprintln(os.Stderr, left)
		code = 1
	}
	os.Exit(code)
}
