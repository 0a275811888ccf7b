package setup

import (
	"errors"
	"fmt"
	"net/url"
	"slices"
	"strings"
	"time"

	"golang.org/x/net/http/httpguts"

	"kvca/proxy/internal/group"
	"kvca/router"
	"kvca/state"
)

// MaxSessionWait bounds Config.SessionWait.
const MaxSessionWait = 24 * time.Hour

// Validate returns all faults at once.
func (c *Config) Validate() error {
	var faults state.Faults
	faults.Want(c.MaxBodyBytes >= 1<<10 && c.MaxBodyBytes <= 1<<38, "max_body_bytes: %d is not between 1 KiB and 256 GiB", c.MaxBodyBytes)
	faults.Want(c.BodyBudget >= c.MaxBodyBytes,
		"body_budget: %d is less than max_body_bytes, %d: no body of that size could pass", c.BodyBudget, c.MaxBodyBytes)
	faults.Want(c.UploadIdle > 0 && c.UploadLimit >= c.UploadIdle,
		"upload_idle %v must be above zero and upload_limit %v not below it", c.UploadIdle, c.UploadLimit)
	faults.Want(c.WriteIdle > 0, "write_idle: %v must be above zero", c.WriteIdle)
	faults.Want(c.StreamKeepalive >= 0, "stream_keepalive: %v must not be negative", c.StreamKeepalive)
	faults.Want(c.StreamIdle >= 0, "stream_idle: %v must not be negative", c.StreamIdle)
	faults.Want(c.FirstOutputTimeout >= 0, "first_output_timeout: %v must not be negative", c.FirstOutputTimeout)
	faults.Want(c.PickerFallbacks >= 0, "picker_fallbacks: %d must not be negative", c.PickerFallbacks)
	faults.Want(c.MaxActive >= router.AutoMaxActive, "max_active: %d must not be negative, except for router.AutoMaxActive", c.MaxActive)
	faults.Want(c.SessionWait >= 0 && c.SessionWait <= MaxSessionWait, "session_wait: %v is not between 0s and %v", c.SessionWait, MaxSessionWait)
	faults.Want(c.TimePerToken >= 0, "time_per_token: %v must not be negative", c.TimePerToken)
	faults.Want(c.KVLease > 0, "kv_lease: %v must be above zero", c.KVLease)
	faults.Want(c.Attempts >= 1, "attempts: %d must be at least 1", c.Attempts)
	for alias, model := range c.Aliases {
		faults.Want(alias != "" && model != "", "alias %q=%q: both names must be there", alias, model)
		if _, again := c.Aliases[model]; again {
			faults.Add("alias %q=%q: %q is an alias itself; name the model", alias, model, model)
		}
	}
	faults.Want(c.MaxSockets >= 0 && c.SocketIdle > 0,
		"max_websockets %d must not be negative and websocket_idle %v must be above zero", c.MaxSockets, c.SocketIdle)
	faults = append(faults, c.fallbackFaults(), group.Shares(c.GroupShares).Validate(), c.originFaults())
	for _, prefix := range c.PathPrefixes {
		faults = append(faults, CheckPathPrefix(prefix))
	}
	for _, name := range c.SessionHeaders {
		faults = append(faults, CheckSessionHeader(name))
	}
	for _, path := range c.Paths {
		faults = append(faults, CheckPath(path))
	}
	return errors.Join(faults...)
}

// fallbackFaults are the faults of Config.Fallbacks.
func (c *Config) fallbackFaults() error {
	var faults state.Faults
	for model, others := range c.Fallbacks {
		if real, alias := c.Aliases[model]; alias || model == "" {
			faults.Add("fallback of %q: want a model's own name, not an alias (of %q)", model, real)
		}
		faults.Want(len(others) != 0, "fallback of %q: names no model", model)
		for i, other := range others {
			_, alias := c.Aliases[other]
			if strings.TrimSpace(other) == "" || other == model || alias || slices.Contains(others[:i], other) {
				faults.Add("fallback of %q: %q is empty, an alias, the model itself, or named twice: want other models' own names", model, other)
			}
		}
	}
	return errors.Join(faults...)
}

// originFaults are the faults of Config.AllowedOrigins.
func (c *Config) originFaults() error {
	var faults []error
	for _, origin := range c.AllowedOrigins {
		if origin == "*" {
			continue
		}
		u, err := url.Parse(origin)
		if err != nil || u.Scheme == "" || u.Host == "" || u.Scheme+"://"+u.Host != origin || strings.ToLower(origin) != origin {
			faults = append(faults, fmt.Errorf("allowed_origin %q: want * or scheme://host[:port] in lower case, such as https://chat.example.com", origin))
		}
	}
	return errors.Join(faults...)
}

// CheckSessionHeader returns an error unless name can stand in Config.SessionHeaders.
func CheckSessionHeader(name string) error {
	if !httpguts.ValidHeaderFieldName(name) {
		return fmt.Errorf("%q is not a header name: want one such as X-Chat-Id, without a colon or a value", name)
	}
	return nil
}
