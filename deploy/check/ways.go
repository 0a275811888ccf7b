package check

import (
	"strconv"

	core "k8s.io/api/core/v1"
	networking "k8s.io/api/networking/v1"
	gateway "sigs.k8s.io/gateway-api/apis/v1"
)

// ways checks that what leads clients in from outside ends at a service's port.
func (c *checker) ways() {
	for _, in := range All[*networking.Ingress](c.Set) {
		for _, rule := range in.Spec.Rules {
			for _, path := range rule.HTTP.Paths {
				to := path.Backend.Service
				c.leads("Ingress "+in.Name, to.Name, core.ServicePort{Name: to.Port.Name, Port: to.Port.Number})
			}
		}
	}
	for _, route := range All[*gateway.HTTPRoute](c.Set) {
		for _, rule := range route.Spec.Rules {
			for _, to := range rule.BackendRefs {
				c.leads("HTTPRoute "+route.Name, string(to.Name), core.ServicePort{Port: *to.Port})
			}
		}
	}
}

// leads checks that a service has a port, which is given by its name or its number.
func (c *checker) leads(who, service string, port core.ServicePort) {
	if s, ok := Named[*core.Service](c.Set, service); ok {
		for _, p := range s.Spec.Ports {
			if port.Name != "" && p.Name == port.Name || port.Port != 0 && p.Port == port.Port {
				return
			}
		}
	}
	named := port.Name
	if named == "" {
		named = strconv.Itoa(int(port.Port))
	}
	c.fault("%s: leads to port %s of Service %s, which is not there", who, named, service)
}
