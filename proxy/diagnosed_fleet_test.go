package proxy

import (
	"context"
	"net/http"
	"sync"
	"sync/atomic"
	"testing"
)

// diagnosed is a fleet whose node logs its findings, and whose status is read every two seconds.
type diagnosed struct {
	*virtualFleet
	admin   http.Handler
	ctx     context.Context
	clients sync.WaitGroup
	seeds   atomic.Int64
}

func inDiagnosedFleet(t *testing.T, name string, test func(*diagnosed), options ...rigOption) {
	inVirtualFleet(t, name, func(f *virtualFleet) {
		f.must(f.proxy.RegisterState(f.registry, f.blocks, f.ledger))
		ctx, cancel := context.WithCancel(f.Context())
		d := &diagnosed{virtualFleet: f, ctx: ctx, admin: NewAdmin(AdminConfig{Proxy: f.proxy, Map: f.blocks, Ledger: f.ledger, Gatherer: f.registry})}
		d.clients.Go(func() { f.proxy.Diagnose(ctx, f.blocks, nil) })
		defer d.clients.Wait()
		defer cancel()
		test(d)
	}, options...)
}
