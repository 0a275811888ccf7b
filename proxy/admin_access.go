package proxy

import (
	"context"
	"net/http"

	"kvca/proxy/status/accounting"
)

// access is what the caller of the admin API may see. The node has already rejected the routes that
// the caller may not use.
type access uint8

const (
	fullAccess access = iota
	readOnlyAccess
	statusAccess
)

type accessKey struct{}

// WithReadOnlyAccess marks a request to the admin API as coming from a caller who may only read.
// /explain then hides what is cached of tenants' prompts, or the caller could probe for them.
func WithReadOnlyAccess(r *http.Request) *http.Request { return withAccess(r, readOnlyAccess) }

// WithStatusAccess marks a request to the admin API as coming from an unknown caller. Status then
// leaves out the tenants' limits and the users.
func WithStatusAccess(r *http.Request) *http.Request { return withAccess(r, statusAccess) }

func withAccess(r *http.Request, a access) *http.Request {
	return r.WithContext(context.WithValue(r.Context(), accessKey{}, a))
}

func accessOf(r *http.Request) access {
	a, _ := r.Context().Value(accessKey{}).(access)
	return a
}

// hideUsers removes the users' data that a caller may not see. Their names may be personal data.
func hideUsers(usage *accounting.Overview, a access) {
	for i := range usage.Users {
		if user := &usage.Users[i].User; a != fullAccess && *user != "" {
			*user = "(an end user)"
		}
	}
	if a == statusAccess {
		usage.Users = nil
	}
}
