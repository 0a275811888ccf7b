package setup

import (
	"fmt"
	"net/url"
	"strings"
)

// StripPrefix removes the first of Config.PathPrefixes that leaves the path of an endpoint. What
// is left may lack its /v1, as Azure's paths do.
func (c *ActiveConfig) StripPrefix(u *url.URL) {
	if len(c.PathPrefixes) == 0 || c.EndpointOf(u.Path) != nil {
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
			if c.EndpointOf(path) != nil {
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

// CutRoutePrefix finds the endpoint of a request that a data plane carries. Many routes match a prefix
// such as /NAMESPACE/NAME, and remove it only after the picker has answered. So a path that is unknown,
// also after Config.PathPrefixes, is shortened to its longest end that is known. It returns the whole
// path if it has done that, and else "".
func (c *ActiveConfig) CutRoutePrefix(u *url.URL) (whole string) {
	c.StripPrefix(u)
	known := func(path string) bool { return c.EndpointOf(path) != nil || IsHealthPath(path) }
	if known(u.Path) || len(u.Path) > MaxGuessed || u.RawPath != "" || !strings.HasPrefix(u.Path, "/") {
		return ""
	}
	for at := 1; at < len(u.Path)-1; at++ {
		if u.Path[at] == '/' && known(u.Path[at:]) && plainPath(u.Path[1:at]) {
			whole, u.Path = u.Path, u.Path[at:]
			return whole
		}
	}
	return ""
}
