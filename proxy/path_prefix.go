package proxy

import (
	"fmt"
	"net/url"
	"strings"
)

// stripPrefix removes the first of Config.PathPrefixes that leaves the path of an endpoint. What
// is left may lack its /v1, as Azure's paths do.
func (c *activeConfig) stripPrefix(u *url.URL) {
	if len(c.PathPrefixes) == 0 || c.endpointOf(u.Path) != nil {
		return
	}
	for _, prefix := range c.PathPrefixes {
		prefix, anyName := strings.CutSuffix(prefix, "/*")
		rest, found := strings.CutPrefix(u.Path, prefix+"/")
		if found && anyName {
			_, rest, found = strings.Cut(rest, "/")
		}
		if !found {
			continue
		}
		for _, path := range []string{"/" + rest, "/v1/" + rest} {
			if c.endpointOf(path) != nil {
				u.Path, u.RawPath = path, ""
				return
			}
		}
	}
}

// CheckPathPrefix reports why a text can't be one of Config.PathPrefixes.
func CheckPathPrefix(prefix string) error {
	if names, ok := strings.CutPrefix(strings.TrimSuffix(prefix, "/*"), "/"); !ok || !plainPath(names) {
		return fmt.Errorf("%q is not a path prefix: want one like /llm or /openai/deployments/*, without a slash at its end", prefix)
	}
	return nil
}
