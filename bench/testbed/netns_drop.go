package testbed

import (
	"context"
	"errors"
	"fmt"
)

// deadEndTable is the routing table, in each namespace, whose packets reach no host.
const deadEndTable = 100

// DropPort starts or stops losing all TCP packets that the namespaces send to a port. Unlike a
// blackhole route, it gives the sender no error.
func (l *Lab) DropPort(ctx context.Context, port int, on bool) (err error) {
	verb := "del"
	if on {
		verb = "add"
	}
	for i := range l.ends {
		in := "-n " + namespaceName(i)
		gateway := fmt.Sprintf("10.211.%d.254", i)
		err = errors.Join(err,
			ip(ctx, fmt.Sprintf("%s neigh replace %s lladdr 02:00:00:00:00:01 dev eth0", in, gateway)), // no interface has that address
			ip(ctx, fmt.Sprintf("%s route replace default via %s dev eth0 onlink table %d", in, gateway, deadEndTable)),
			ip(ctx, fmt.Sprintf("%s rule %s ipproto tcp dport %d lookup %d", in, verb, port, deadEndTable)),
		)
	}
	return err
}
