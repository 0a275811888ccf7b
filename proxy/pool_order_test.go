package proxy

import (
	"testing"
	"testing/synctest"

	"kvca/proxy/backend"
	"kvca/router"
	"kvca/router/fleet"
)

// slowRemoval frees a slot only when it is told to.
type slowRemoval struct {
	*router.Router
	goOn  chan struct{}
	calls chan string
}

func (s slowRemoval) Add(id string) (*fleet.Backend, error) {
	s.calls <- "add"
	return s.Router.Add(id)
}

func (s slowRemoval) Remove(b *fleet.Backend) {
	<-s.goOn
	s.Router.Remove(b)
	s.calls <- "remove"
}

func TestBackendIsAddedAgainOnlyAfterItsRemoval(t *testing.T) {
	inVirtualFleet(t, "at the same moment", func(f *virtualFleet) {
		slots := slowRemoval{f.router, make(chan struct{}), make(chan string, 4)}
		pool, err := backend.NewPool(poolConfig{Dial: f.dialFrom("gateway")}, slots)
		f.must(err)
		defer pool.Close()
		a := backend.Config{ID: "a", URL: "http://a"}
		f.must(pool.Add(a))
		go pool.Remove("a")
		synctest.Wait()
		added := make(chan error, 1)
		go func() { added <- pool.Add(a) }()
		synctest.Wait()
		close(slots.goOn)
		f.must(<-added)
		if order := <-slots.calls + " " + <-slots.calls + " " + <-slots.calls; order != "add remove add" {
			f.Errorf("the slots saw: %s", order)
		}
	})
}
