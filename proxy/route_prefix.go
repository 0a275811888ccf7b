package proxy

import (
	"net/url"
	"strings"

	lru "github.com/hashicorp/golang-lru/v2"
)

// cutRoutePrefix finds the endpoint of a request that a data plane carries. Many routes match a prefix
// such as /NAMESPACE/NAME, and remove it only after the picker has answered. So a path that is unknown,
// also after Config.PathPrefixes, is shortened to its longest end that is known. It returns the whole
// path if it has done that, and else "".
func (c *activeConfig) cutRoutePrefix(u *url.URL) (whole string) {
	c.stripPrefix(u)
	known := func(path string) bool { return c.endpointOf(path) != nil || IsHealthPath(path) }
	if known(u.Path) || len(u.Path) > maxGuessed || u.RawPath != "" || !strings.HasPrefix(u.Path, "/") {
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

// maxServedPaths bounds servedPaths. The least recently served is forgotten first.
const maxServedPaths = 1024

// servedPaths holds the whole paths, route prefix included, that an engine has answered with success.
// Only for those does a 404 show that an engine lacks the endpoint: any other prefix may be a client's
// mistake that no route removes.
type servedPaths = lru.Cache[string, struct{}]

func newServedPaths() *servedPaths {
	paths, _ := lru.New[string, struct{}](maxServedPaths) // fails only for a size below one
	return paths
}
