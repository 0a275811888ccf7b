package main

import (
	"fmt"
	"net"
)

// boundAddress is an address that the node listens at, by the key that sets it.
type boundAddress struct{ key, address string }

// addresses are all that the node listens at by TCP.
func (s *settings) addresses() []boundAddress {
	list := []boundAddress{{"listen", s.listen}, {"admin", s.admin}}
	if s.front.trusted != "" {
		list = append(list, boundAddress{"trusted_listen", s.front.trusted})
	}
	if s.cluster.gossip != "" {
		list = append(list, boundAddress{"gossip", s.cluster.gossip}, boundAddress{"link", s.cluster.link})
	}
	return list
}

// checkAddresses refuses two listeners at one address.
func (s *settings) checkAddresses() (faults []error) {
	list := s.addresses()
	for i, a := range list {
		for _, b := range list[:i] {
			if sameAddress(a.address, b.address) {
				faults = append(faults, fmt.Errorf("%s: %s is the address of %s too: want another port", a.key, a.address, b.key))
				break
			}
		}
	}
	return faults
}

// sameAddress is whether only one of two listeners can have its address. Every interface
// takes the port on all of them.
func sameAddress(a, b string) bool {
	hostA, portA, errA := net.SplitHostPort(a)
	hostB, portB, errB := net.SplitHostPort(b)
	if errA != nil || errB != nil || portA != portB || portA == "0" {
		return false
	}
	return isUnspecified(a) || isUnspecified(b) || plainLoopback(hostA) == plainLoopback(hostB)
}

func plainLoopback(host string) string {
	if host == "localhost" {
		return "127.0.0.1"
	}
	return plainHost(host)
}
