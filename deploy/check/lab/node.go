//go:build linux

package lab

import (
	"context"
	"fmt"
	"net"
	"net/netip"
	"strings"

	"golang.org/x/net/dns/dnsmessage"
	core "k8s.io/api/core/v1"
	discovery "k8s.io/api/discovery/v1"
	meta "k8s.io/apimachinery/pkg/apis/meta/v1"
)

const nodeName = "lab"

// startNode registers the only node, and begins to run its pods and to answer their name lookups.
func (l *Lab) startNode() error {
	_, err := l.core.Nodes().Create(context.Background(), &core.Node{ObjectMeta: meta.ObjectMeta{Name: nodeName}}, meta.CreateOptions{})
	if err != nil {
		return fmt.Errorf("create the node: %w", err)
	}
	socket, err := net.ListenPacket("udp", hostAddress+":53")
	if err != nil {
		return err
	}
	ctx, stop := context.WithCancel(context.Background())
	l.stop = stop
	l.work.Go(func() { l.serveDNS(socket) })
	l.work.Go(func() {
		defer socket.Close()
		lastAddress := netip.MustParseAddr(hostAddress)
		for sleep(ctx, syncInterval) {
			lastAddress = l.syncPods(ctx, lastAddress)
			l.syncEndpoints(ctx)
		}
	})
	return nil
}

// syncPods starts new pods at the addresses after last, and stops deleted ones. It returns the last
// address used.
func (l *Lab) syncPods(ctx context.Context, last netip.Addr) netip.Addr {
	list, err := l.core.Pods("").List(ctx, meta.ListOptions{})
	if err != nil {
		return last // the API server is down
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	listed := make(map[string]bool)
	for _, spec := range list.Items {
		uid := string(spec.UID)
		listed[uid] = true
		if l.pods[uid] == nil {
			last = last.Next()
			p := &pod{Pod: spec, lab: l, address: last.String()}
			l.pods[uid] = p
			l.work.Go(func() { p.run(ctx) })
		}
		l.pods[uid].deleted.Store(spec.DeletionTimestamp != nil)
	}
	for uid, p := range l.pods {
		if !listed[uid] {
			p.deleted.Store(true)
			delete(l.pods, uid)
		}
	}
	return last
}

func (l *Lab) syncEndpoints(ctx context.Context) {
	list, err := l.discovery.EndpointSlices("").List(ctx, meta.ListOptions{})
	if err != nil {
		return // like kube-proxy and CoreDNS, the lab keeps the last endpoints
	}
	endpoints := make(map[string][]string)
	for _, slice := range list.Items {
		name := slice.Labels[discovery.LabelServiceName] + "." + slice.Namespace
		for _, e := range slice.Endpoints {
			if e.Conditions.Ready == nil || *e.Conditions.Ready {
				endpoints[name] = append(endpoints[name], e.Addresses[0])
			}
		}
	}
	l.mu.Lock()
	defer l.mu.Unlock()
	l.endpoints = endpoints
}

// Endpoints returns the ready addresses of SERVICE.NAMESPACE, as of the last answer of the API server.
func (l *Lab) Endpoints(service string) []string {
	l.mu.Lock()
	defer l.mu.Unlock()
	return l.endpoints[service]
}

// serveDNS resolves every service as a headless one, until the socket is closed.
func (l *Lab) serveDNS(socket net.PacketConn) {
	packet := make([]byte, 1500)
	for {
		n, client, err := socket.ReadFrom(packet)
		if err != nil {
			return
		}
		var query dnsmessage.Message
		if query.Unpack(packet[:n]) != nil || len(query.Questions) != 1 {
			continue
		}
		answer, err := l.resolve(query.ID, query.Questions[0]).Pack()
		if err == nil {
			_, _ = socket.WriteTo(answer, client) // the client asks again
		}
	}
}

func (l *Lab) resolve(id uint16, q dnsmessage.Question) *dnsmessage.Message {
	answer := &dnsmessage.Message{Header: dnsmessage.Header{ID: id, Response: true, Authoritative: true}, Questions: []dnsmessage.Question{q}}
	addresses := l.Endpoints(strings.TrimSuffix(q.Name.String(), ".svc.cluster.local."))
	if len(addresses) == 0 {
		answer.RCode = dnsmessage.RCodeNameError
	}
	if q.Type != dnsmessage.TypeA {
		return answer
	}
	for _, address := range addresses {
		answer.Answers = append(answer.Answers, dnsmessage.Resource{
			Header: dnsmessage.ResourceHeader{Name: q.Name, Class: q.Class, TTL: 5},
			Body:   &dnsmessage.AResource{A: netip.MustParseAddr(address).As4()},
		})
	}
	return answer
}
