package workers

import (
	"context"
	"maps"
	"net/http"
	"regexp"
	"strings"
	"time"

	"kvca/proxy/backend"
	"kvca/proxy/internal/apierror"
	"kvca/router"
)

// infoTimeout bounds the wait for an engine's description. SGLang asks its scheduler for it.
const infoTimeout = 30 * time.Second

// modelInfo answers for an engine without that route too.
func (a *API) modelInfo(r *http.Request) (any, error) {
	b := a.chooseBackend(r)
	if b == nil {
		return nil, apierror.Unavailable("no_backend", "No healthy worker serves the model. GET /workers lists them.")
	}
	info, err := readInfo(r, b)
	if err == nil && len(info) == 0 {
		model := a.describe(b.Status()).ModelID
		info = map[string]any{"model_path": model, "served_model_name": model}
	}
	return info, err
}

// serverInfo has an engine's members, as vllm-router's answer does, and those of sglang-router.
func (a *API) serverInfo(r *http.Request) (any, error) {
	info := map[string]any{"router_manager": true, "routers_count": 1, "workers_count": len(a.Pool.All())}
	b := a.chooseBackend(r)
	if b == nil {
		return info, nil
	}
	own, err := readInfo(r, b)
	maps.Copy(info, own)
	return info, err
}

// chooseBackend returns the first available backend, of ?model= if that is given, or nil.
func (a *API) chooseBackend(r *http.Request) *backend.Backend {
	list := a.Pool.All()
	if model := r.URL.Query().Get("model"); model != "" {
		list, _ = a.Pool.Model(a.Pool.ListedName(model))
	}
	for _, facts := range list {
		if facts.Standing() == router.Available {
			return a.Pool.Of(facts)
		}
	}
	return nil
}

// readInfo reads the request's route at the engine, with or without "get_", and removes secrets. It
// returns nil if the engine has neither.
func readInfo(r *http.Request, b *backend.Backend) (info map[string]any, err error) {
	ctx, cancel := context.WithTimeout(r.Context(), infoTimeout)
	defer cancel()
	other := "/get_" + r.URL.Path[1:]
	if name, found := strings.CutPrefix(r.URL.Path, "/get_"); found {
		other = "/" + name
	}
	for _, path := range []string{r.URL.Path, other} {
		status, err := b.GetJSON(ctx, path, &info)
		if status == http.StatusNotFound {
			continue
		}
		if err != nil {
			return nil, &apierror.Error{Status: http.StatusBadGateway, Code: "backend_failed", Message: apierror.Sentence(err)}
		}
		removeSecrets(info, b.Config().APIKey)
		break
	}
	return info, nil
}

// secretName matches the names of settings that hold credentials, also inside a command line.
var secretName = regexp.MustCompile(`(?i)api[_-]?key|secret|password|(hf|auth|access)[_-]token`)

// removeSecrets returns decoded JSON with null for each credential. It changes objects and lists in
// place. SGLang's description has all its flags, its own key among them.
func removeSecrets(value any, key string) any {
	switch v := value.(type) {
	case string:
		if key != "" && strings.Contains(v, key) || secretName.MatchString(v) {
			return nil
		}
	case []any:
		for i, element := range v {
			v[i] = removeSecrets(element, key)
			if element != nil && v[i] == nil {
				return nil // a flag's value follows its name
			}
		}
	case map[string]any:
		for name, member := range v {
			v[name] = removeSecrets(member, key)
			if secretName.MatchString(name) {
				v[name] = nil
			}
		}
	}
	return value
}
