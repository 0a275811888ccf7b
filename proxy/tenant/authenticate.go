package tenant

import (
	"errors"
	"fmt"
	"net/http"
	"strings"
)

// Why a request has no tenant. All of them are answered with 401.
var (
	// ErrNoKey is for a request without a key, where the file knows no anonymous.
	ErrNoKey = errors.New("no key: want Authorization: Bearer KEY, x-api-key: KEY, or api-key: KEY")
	// ErrUnknownKey is for a key that belongs to no tenant.
	ErrUnknownKey = errors.New("the key is not known")
	// ErrExpiredKey is an ErrUnknownKey that once was known.
	ErrExpiredKey = fmt.Errorf("%w any more: it has expired", ErrUnknownKey)
	// ErrUnclearKey is an ErrUnknownKey for an unsupported Authorization scheme. Ignoring the
	// header would serve an authenticated client as anonymous.
	ErrUnclearKey = fmt.Errorf("%w: want Authorization: Bearer KEY, not another scheme", ErrUnknownKey)
	// ErrTwoKeys is for a request with two different keys, since either choice could be wrong.
	ErrTwoKeys = errors.New("the request has two different keys: want one of Authorization, x-api-key and api-key")
)

// KeyHeaders are the headers that can carry a key (OpenAI's, Anthropic's, Azure's), in canonical
// form. They must not be forwarded to backends.
var KeyHeaders = [...]string{"Authorization", "X-Api-Key", "Api-Key"}

// Find returns the request's tenant and counts the result. A request without a key belongs to the
// anonymous tenant, if there is one. A wrong key is always an error.
func (d *Directory) Find(h http.Header) (*Tenant, error) {
	t, result, err := d.find(h)
	d.metrics.auth[result].Inc()
	return t, err
}

// FindAgain repeats Find without counting, to notice a key that was removed or expired since.
func (d *Directory) FindAgain(h http.Header) (*Tenant, error) {
	t, _, err := d.find(h)
	return t, err
}

func (d *Directory) find(h http.Header) (*Tenant, authResult, error) {
	plain, err := keyOf(h)
	if err != nil {
		if errors.Is(err, ErrTwoKeys) {
			return nil, authAmbiguous, err
		}
		return nil, authUnknown, err
	}
	s := d.snapshot.Load()
	if plain == "" {
		if s.anonymous == nil {
			return nil, authMissing, ErrNoKey
		}
		return s.anonymous, authAnonymous, nil
	}
	k := s.key(plain)
	switch {
	case k == nil:
		return nil, authUnknown, ErrUnknownKey
	case k.expired(d.now()):
		return nil, authExpired, ErrExpiredKey
	}
	return k.tenant, authOK, nil
}

// key looks a client's key up.
func (s *snapshot) key(plain string) *key {
	if len(plain) > MaxKeyBytes {
		return nil
	}
	sum := digestOf(plain)
	if k := s.keys[sum]; k != nil && k.matches(&sum) {
		return k
	}
	return nil
}

// keyOf returns the request's key, or "". An empty header is no key, because clients send it either
// way. An Authorization header with another scheme may be meant for a proxy, so it is an error only
// if no other header has a key.
func keyOf(h http.Header) (plain string, err error) {
	foreign := false
	for _, name := range KeyHeaders {
		for _, value := range h[name] {
			value = strings.Trim(value, " \t")
			if name == "Authorization" {
				scheme, token, _ := strings.Cut(value, " ")
				if !strings.EqualFold(scheme, "bearer") {
					foreign = foreign || value != ""
					continue
				}
				value = strings.TrimLeft(token, " \t")
			}
			switch {
			case value == "" || value == plain:
			case plain == "":
				plain = value
			default:
				return "", ErrTwoKeys
			}
		}
	}
	if plain == "" && foreign {
		return "", ErrUnclearKey
	}
	return plain, nil
}
