package discovery

import (
	"cmp"
	"context"
	"errors"
	"fmt"
	"reflect"
	"slices"
	"strconv"
	"strings"
	"time"

	"kvca/internal/timing"
	"kvca/proxy/backend"
)

const (
	// poolInterval is the time between two readings of a pool. Its pods are watched in between.
	poolInterval = 10 * time.Second
	// maxTargetPorts is the limit of InferencePool v1.
	maxTargetPorts = 8
)

// poolSpec has the needed fields of an InferencePool of inference.networking.k8s.io/v1.
//
// A pool has one backend for each active port of each running pod that it selects. It reuses the
// source for Services: each pod is decoded into an endpointSlice, of which only Metadata and Status
// are filled, and the pods are then turned into one real slice for each port.
type poolSpec struct {
	Selector struct {
		MatchLabels map[string]string `json:"matchLabels"`
	} `json:"selector"`
	TargetPorts []struct {
		Number uint16 `json:"number"`
	} `json:"targetPorts"`
	AppProtocol string `json:"appProtocol"`
}

type podStatus struct {
	Phase      string         `json:"phase"`
	PodIP      string         `json:"podIP"`
	Conditions []podCondition `json:"conditions"`
}

type podCondition struct {
	Type   string `json:"type"`
	Status string `json:"status"`
}

// portAnnotations are a pod's lists of the pool's ports on which it has an engine, such as
// "8000,8002". One that is absent is nil.
type portAnnotations struct {
	LLMD *string `json:"llm-d.ai/active-ports"`
	GAIE *string `json:"inference.networking.k8s.io/active-ports"`
}

// isActive reports whether the pod has an engine on a port. Without an annotation it has one on
// each.
func (a portAnnotations) isActive(port uint16) bool {
	list := cmp.Or(a.LLMD, a.GAIE)
	return list == nil || slices.ContainsFunc(strings.Split(*list, ","), func(entry string) bool {
		return strings.TrimSpace(entry) == strconv.Itoa(int(port))
	})
}

func newInferencePool(spec, rest string, q *specOptions, o Options) (Source, error) {
	s := newKubeSource(spec, rest, q, o)
	if s.pool = new(poolSpec); !isKubeName(s.name) {
		q.faults = append(q.faults, errors.New("want pool://[NAMESPACE/]NAME: the InferencePool has the ports"))
	}
	return s, q.err()
}

// readPool reads the pool, and lists the pods again if it has changed. If there is no such pool, it
// reports no backends and waits for poolInterval.
func (s *kubeSource) readPool(ctx context.Context, found func([]backend.Config)) (exists bool, err error) {
	var pool struct {
		Spec poolSpec `json:"spec"`
	}
	path := "/apis/inference.networking.k8s.io/v1/namespaces/" + s.namespace + "/inferencepools/" + s.name
	err = s.api.readPage(ctx, s.collection().rights, path, "application/json", &pool)
	switch spec := &pool.Spec; {
	case errors.As(err, new(notFoundError)):
		s.version = ""
		s.recordSuccess()
		s.warnMissing(fmt.Errorf("namespace %s has no InferencePool %s of inference.networking.k8s.io/v1: check both names", s.namespace, s.name))
		s.reportIfChanged(nil, found)
		timing.Sleep(ctx, poolInterval)
		return false, nil
	case err != nil:
		return false, fmt.Errorf("read the InferencePool %s: %w", s.name, err)
	case len(spec.Selector.MatchLabels) == 0 || len(spec.TargetPorts) == 0 || len(spec.TargetPorts) > maxTargetPorts:
		return false, fmt.Errorf("the InferencePool %s has %d matchLabels and %d targetPorts: want a label, and 1 to %d ports",
			s.name, len(spec.Selector.MatchLabels), len(spec.TargetPorts), maxTargetPorts)
	case !reflect.DeepEqual(spec, s.pool):
		s.pool, s.version = spec, ""
	}
	return true, nil
}

// pods selects the pods of a pool that have not ended. The API reports a pod that ends as deleted.
func (p *poolSpec) pods(namespace, name string) collection {
	var labels []string
	for key, value := range p.Selector.MatchLabels {
		labels = append(labels, key+"="+value)
	}
	slices.Sort(labels)
	return collection{
		what: "the pods of " + name, path: "/api/v1/namespaces/" + namespace + "/pods", selector: strings.Join(labels, ","),
		fields: notEnded, maxObjects: maxPods, watchFor: poolInterval,
		rights: "get on inferencepools of inference.networking.k8s.io, and list and watch on pods, in namespace " + namespace,
	}
}

// groupLabel gives a pod of a pool its group. A pool has one selector for all its versions.
const groupLabel = "kvca/group"

// lockstepLabel has the same value on the pods whose ranks step together.
const lockstepLabel = "kvca/lockstep"

// endpointsAt returns the running pods that have an engine on a port.
func endpointsAt(port uint16, pods map[string]*endpointSlice, namespace string) (endpoints []endpoint) {
	for name, pod := range pods {
		status := &pod.Status
		// Another pod may have the IP address of a pod that has ended.
		ended := status.Phase == "Succeeded" || status.Phase == "Failed"
		if status.PodIP == "" || ended || !pod.Metadata.Annotations.isActive(port) {
			continue
		}
		endpoints = append(endpoints, endpoint{
			Addresses:  []string{status.PodIP},
			Conditions: conditions{Ready: new(slices.Contains(status.Conditions, podCondition{"Ready", "True"})), Terminating: new(pod.Metadata.DeletionTimestamp != "")},
			TargetRef:  &objectRef{Kind: "Pod", Name: name, Namespace: namespace, UID: pod.Metadata.UID},
			Zone:       pod.Metadata.Labels["topology.kubernetes.io/zone"], role: pod.Metadata.labelledRole(), group: pod.Metadata.Labels[groupLabel],
			lockstep: pod.Metadata.Labels[lockstepLabel],
		})
	}
	return endpoints
}

// backends makes one backend for each active port of each running pod, sorted by ID. Invalid ones
// are skipped and returned as errors.
func (p *poolSpec) backends(pods map[string]*endpointSlice, namespace string, t backendTemplate) ([]backend.Config, error) {
	byPort := make(map[string]*endpointSlice)
	for _, port := range p.TargetPorts {
		name := fmt.Sprint("of port ", port.Number)
		byPort[name] = &endpointSlice{
			Metadata: objectMeta{Name: name}, Endpoints: endpointsAt(port.Number, pods, namespace), Ports: []slicePort{{Port: int32(port.Number)}},
		}
	}
	if p.AppProtocol == "kubernetes.io/h2c" {
		t.scheme = "h2c"
	}
	return backendsOf(byPort, portChoice{}, t)
}
