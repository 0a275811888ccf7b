package workers

import (
	"cmp"
	"context"
	"encoding/json"
	"errors"
	"io"
	"net/http"
	"net/url"

	"kvca/proxy/backend"
	"kvca/proxy/internal/apierror"
)

// maxBodyBytes bounds the description of a worker.
const maxBodyBytes = 1 << 20

// change is the answer to an addition or a removal, which is complete by then.
type change struct {
	Success  bool   `json:"success"`
	Status   string `json:"status"`
	WorkerID string `json:"worker_id"`
	URL      string `json:"url"`
	Location string `json:"location"`
	Message  string `json:"message"`
}

func changed(verb string, c backend.Config) change {
	return change{
		Success: true, Status: "accepted", WorkerID: c.ID, URL: c.URL, Location: "/workers/" + url.PathEscape(c.ID),
		Message: "Successfully " + verb + " worker: " + c.URL,
	}
}

// add ignores the members that tune those routers. The engine itself lists its models.
func (a *API) add(r *http.Request) (any, error) {
	var w struct {
		URL           string `json:"url"`
		WorkerType    string `json:"worker_type"`
		BootstrapPort int    `json:"bootstrap_port"`
		APIKey        string `json:"api_key"`
	}
	if err := json.NewDecoder(io.LimitReader(r.Body, maxBodyBytes)).Decode(&w); err != nil {
		return nil, apierror.BadRequest("invalid_json", `Expected {"url": "http://HOST:PORT"}: `+err.Error()+".", "")
	}
	c := backend.Config{URL: w.URL, BootstrapPort: w.BootstrapPort, APIKey: w.APIKey}
	if w.WorkerType != regular {
		c.Role = w.WorkerType
	}
	return a.addBackend(r.Context(), c)
}

func (a *API) addByQuery(r *http.Request) (any, error) {
	query := r.URL.Query()
	done, err := a.addBackend(r.Context(), backend.Config{URL: query.Get("url"), APIKey: query.Get("api_key")})
	return done.Message, err
}

// addBackend returns once the engine has been checked, so that the next request can use it. Adding a
// URL again changes nothing: a restarted engine registers anew.
func (a *API) addBackend(ctx context.Context, c backend.Config) (change, error) {
	if c.APIKey != "" {
		return change{}, apierror.BadRequest("invalid_backend",
			"Nodes do not pass keys to each other: list this worker with api_key_file in the configuration, or in a file of --discover.", "api_key")
	}
	c, err := c.Complete()
	if err == nil && a.Pool.WithURL(c.URL) == nil {
		err = a.Add(c)
	}
	b := a.Pool.WithURL(c.URL)
	if b == nil || err != nil && !errors.Is(err, backend.ErrExists) {
		return change{}, apierror.BadRequest("invalid_backend", apierror.Sentence(cmp.Or(err, backend.ErrUnknown)), "")
	}
	b.AwaitFirstCheck(ctx)
	return changed("added", b.Config()), nil
}

func (a *API) remove(r *http.Request) (any, error) { return a.removeBackend(r.PathValue("worker")) }

func (a *API) removeByQuery(r *http.Request) (any, error) {
	done, err := a.removeBackend(r.URL.Query().Get("url"))
	return done.Message, err
}

func (a *API) removeBackend(name string) (change, error) {
	b, err := a.find(name)
	if err != nil {
		return change{}, err
	}
	return changed("removed", b.Config()), a.Remove(b.ID())
}
