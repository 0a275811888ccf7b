package tenant

import (
	"fmt"
	"strings"
	"testing"
)

func TestHeadroomGrowsWithTheMoreImportantTenants(t *testing.T) {
	first, team, peer, job := &Tenant{Name: "first", Class: 1}, &Tenant{Name: "team", Class: 5, ReservedPercent: 10}, &Tenant{Name: "peer", Class: 1}, &Tenant{Name: "job", Class: 5}
	r := NewRoster([]*Tenant{first, team, peer, job})
	for tenant, want := range map[*Tenant]float64{first: 0, peer: 0, team: 1. / 4, job: 1. / 3, nil: 1. / 3} {
		if got := r.Headroom(tenant); got != want {
			t.Errorf("%+v leaves %v, want %v", tenant, got, want)
		}
	}
}

func TestReservesOfAHundredPercentOrMoreAreRejected(t *testing.T) {
	file := func(acme, beta float64) string {
		return withKeys(fmt.Sprintf("tenants:\n- {name: acme, keys: [$k1], reserved_percent: %v}\n- {name: beta, keys: [$k2], reserved_percent: %v}\n", acme, beta))
	}
	d, log := openLogged(t, file(60, 40))
	want := func(acme, beta float64, logged string) {
		t.Helper()
		r, text := d.Roster(), log.take()
		if r.Named("acme").ReservedPercent != acme || r.Named("beta").ReservedPercent != beta || !strings.Contains(text, logged) || served(d) != "k1=acme[] k2=beta[]" {
			t.Errorf("reserves %+v and %+v, serves %s, logged %s", r.Named("acme"), r.Named("beta"), served(d), text)
		}
	}
	reload := func(acme, beta float64) {
		rewrite(t, d.path, file(acme, beta))
		if err := d.Reload(); err != nil {
			t.Fatal(err)
		}
	}
	want(0, 0, "keys.yaml:3: reserved_percent: the tenants reserve 100 % together: want less than 100")
	reload(12.5, 40)
	want(12.5, 40, "acme: reserved_percent")
	reload(80, 30)
	want(12.5, 40, "reserve 110 % together")
}

func TestReserveMayHaveAPercentSign(t *testing.T) {
	d, log := openLogged(t, withKeys("tenants:\n- {name: acme, keys: [$k1], reserved_percent: 25%}\n"))
	if acme := d.Roster().Named("acme"); acme == nil || acme.ReservedPercent != 25 {
		t.Errorf("got %+v, logged %s", acme, log.take())
	}
}
