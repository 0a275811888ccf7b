package tenant

import (
	"errors"
	"fmt"
	"net/http"
	"strings"
	"time"
)

// Why a request has no tenant. All of them are answered with 401.
var (
	// ErrNoKey is for a request without a key, where the file knows no anonymous.
	ErrNoKey = errors.New("no key: want Authorization: Bearer KEY, x-api-key: KEY, or api-key: KEY")
	// ErrUnknownKey is for a key that stands for no tenant, now.
	ErrUnknownKey = errors.New("the key is not known")
	// ErrExpiredKey is an ErrUnknownKey that once was known.
	ErrExpiredKey = fmt.Errorf("%w any more: it has expired", ErrUnknownKey)
	// ErrUnclearKey is an ErrUnknownKey whose header is not understood: taking it for none
	// would serve a client with a key as one without.
	ErrUnclearKey = fmt.Errorf("%w: want Authorization: Bearer KEY, not another scheme", ErrUnknownKey)
	// ErrTwoKeys is for a request with two keys that differ: whichever was taken, it
	// could be the one that was not meant.
	ErrTwoKeys = errors.New("the request has two different keys: want one of Authorization, x-api-key and api-key")
)

// KeyHeaders are the headers that a key may stand in, in canonical form: those of
// OpenAI's API, Anthropic's and Azure's. They are the gateway's own: no backend
// should see them.
var KeyHeaders = [...]string{"Authorization", "X-Api-Key", "Api-Key"}

// Find is whose request it is, and counts it. A request without a key is the anonymous
// tenant's, where there is one; one with a wrong key is nobody's.
func (d *Directory) Find(h http.Header) (*Tenant, error) {
	t, result, err := d.find(h)
	d.metrics.auth[result].Inc()
	return t, err
}

// FindAgain is whose request it is by now, of one that Find has counted: its key may have
// been removed, or have expired.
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
	if k := s.keys[sum]; k != nil && k.is(&sum) {
		return k
	}
	return nil
}

// keyOf is the key that a request has, "" for none. An empty one is none: clients send the
// header whether or not they were given a key. An Authorization of another scheme may be meant
// for a proxy on the way, so it only is an error where there is no key beside it.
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

// clock is time.Now but in tests.
type clock func() time.Time
