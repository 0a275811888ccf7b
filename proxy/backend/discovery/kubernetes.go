package discovery

import (
	"context"
	"errors"
	"fmt"
	"maps"
	"math"
	"math/rand/v2"
	"net/url"
	"strconv"
	"strings"
	"time"

	"kvca/internal/timing"
	"kvca/proxy/backend"
)

const (
	// relistEvery is the time between full lists, which recover events that a watch missed.
	relistEvery  = 10 * time.Minute
	backoffFirst = time.Second
	backoffMax   = 30 * time.Second
	// A watch that ends without an event within briefWatch has failed.
	briefWatch = time.Second
	maxSlices  = 1000
	// maxPods bounds the pods that have not ended. It is above maxFound, since a pod may not be a
	// backend: it waits for a GPU, or only encodes.
	maxPods = 4 * maxFound
	// notEnded selects those pods. One lost GPU can leave thousands of failed pods behind.
	notEnded = "status.phase!=Failed,status.phase!=Succeeded"
)

// kubeSource follows the endpoints of one service, or the pods of one InferencePool.
// Only Run's goroutine uses its fields.
type kubeSource struct {
	sourceStatus
	backendTemplate
	api             kubeClient
	namespace, name string
	pool            *poolSpec // nil for a service
	port            portChoice

	slices  map[string]*endpointSlice // or pods
	version string                    // resourceVersion to resume the watch from, or ""
	listed  time.Time
	backoff time.Duration

	podRoles   map[objectRef]string // the roles that were read for the pods in slices
	podsDenied bool                 // the API rejected the last list of pods
	// podsRetryAt is when a list of pods that has failed is tried again, podsBackoff later at most.
	// Both are zero otherwise.
	podsRetryAt time.Time
	podsBackoff time.Duration
}

// newKubeSource reads [NAMESPACE/]NAME, and leaves NAME unchecked.
func newKubeSource(spec, rest string, q *specOptions, o Options) *kubeSource {
	s := &kubeSource{sourceStatus: newSourceStatus(spec, o), api: kubeClient{Kubernetes: o.Kubernetes.withDefaults()}, name: rest}
	s.backendTemplate = q.readTemplate("")
	if namespace, name, found := strings.Cut(rest, "/"); found {
		if s.namespace, s.name = namespace, name; !isKubeName(namespace) {
			q.faults = append(q.faults, fmt.Errorf("namespace %q: want a valid Kubernetes name", namespace))
		}
	}
	return s
}

func newKubernetes(spec, rest string, q *specOptions, o Options) (Source, error) {
	s := newKubeSource(spec, rest, q, o)
	name, port, colon := strings.Cut(s.name, ":")
	if s.name = name; !isKubeName(name) || colon && port == "" {
		q.faults = append(q.faults, errors.New("want k8s://[NAMESPACE/]SERVICE[:PORT]"))
	}
	var err error
	s.port, err = readPortChoice(port)
	return s, errors.Join(err, q.err())
}

// Run lists and watches until ctx ends.
func (s *kubeSource) Run(ctx context.Context, found func([]backend.Config)) {
	defer s.api.close()
	for ctx.Err() == nil {
		err := s.step(ctx, found)
		if err == nil || ctx.Err() != nil {
			continue
		}
		if errors.Is(err, errGone) {
			s.version = "" // expected now and then: list again
			if s.lastError != "" {
				s.backoff = 0 // the API is back after an outage
				s.recordSuccess()
			}
		} else {
			s.recordFailure(err)
		}
		timing.Sleep(ctx, backOff(&s.backoff))
	}
}

// backOff doubles a backoff within its bounds, and returns a pause of at least half of it.
func backOff(backoff *time.Duration) time.Duration {
	*backoff = min(max(*backoff*2, backoffFirst), backoffMax)
	return *backoff/2 + rand.N(*backoff/2)
}

// step lists, or watches from where the last step has ended.
func (s *kubeSource) step(ctx context.Context, found func([]backend.Config)) error {
	if s.namespace == "" {
		namespace, err := s.api.namespace()
		if err != nil {
			return err
		}
		s.namespace = namespace
	}
	if s.pool != nil {
		if exists, err := s.readPool(ctx, found); !exists {
			return err
		}
	}
	if s.version != "" && time.Since(s.listed) < relistEvery && !s.isPodRetryDue() {
		return s.watch(ctx, found)
	}
	return s.list(ctx, found)
}

// collection returns what the source lists and watches.
func (s *kubeSource) collection() collection {
	if s.pool != nil {
		return s.pool.pods(s.namespace, s.name)
	}
	return collection{
		what: "the EndpointSlices of " + s.name, path: "/apis/discovery.k8s.io/v1/namespaces/" + s.namespace + "/endpointslices",
		selector: "kubernetes.io/service-name=" + s.name, maxObjects: maxSlices, watchFor: watchDuration,
		rights: "list and watch on endpointslices of discovery.k8s.io in namespace " + s.namespace,
	}
}

func (s *kubeSource) list(ctx context.Context, found func([]backend.Config)) error {
	all, version, err := s.api.list(ctx, s.collection())
	if err != nil {
		return err
	}
	s.slices, s.version, s.listed = all, version, time.Now()
	s.readPodRoles(ctx, true)
	s.reportBackends(found)
	return nil
}

func (s *kubeSource) watch(ctx context.Context, found func([]backend.Config)) error {
	began, gotEvent := time.Now(), false
	watching, endWatch := context.WithCancel(ctx)
	defer endWatch()
	podRetry := time.AfterFunc(s.untilPodRetry(), endWatch)
	defer podRetry.Stop()
	err := s.api.watch(watching, s.collection(), s.version, func(e *event) error {
		if err := s.applyEvent(e); err != nil {
			return err
		}
		s.backoff, gotEvent = 0, true
		s.readPodRoles(ctx, false)
		podRetry.Reset(s.untilPodRetry())
		s.reportBackends(found)
		return nil
	})
	if watching.Err() != nil {
		return nil
	}
	if err == nil && !gotEvent && time.Since(began) < briefWatch {
		return errors.New("the watch ended immediately")
	}
	if err == nil {
		s.backoff = 0
		s.recordSuccess()
	}
	return err
}

// applyEvent applies one watch event.
func (s *kubeSource) applyEvent(e *event) error {
	switch e.Type {
	case "BOOKMARK":
	case "ADDED", "MODIFIED":
		if most := s.collection().maxObjects; s.slices[e.slice.Metadata.Name] == nil && len(s.slices) >= most {
			return fmt.Errorf("there are more than %d", most)
		}
		s.slices[e.slice.Metadata.Name] = &e.slice
	case "DELETED":
		delete(s.slices, e.slice.Metadata.Name)
	default:
		return fmt.Errorf("the watch sent an event %.20q: want ADDED, MODIFIED, DELETED or BOOKMARK", e.Type)
	}
	if e.slice.Metadata.ResourceVersion != "" {
		s.version = e.slice.Metadata.ResourceVersion
	}
	return nil
}

func (s *kubeSource) reportBackends(found func([]backend.Config)) {
	list, odd := s.backends()
	s.recordSuccess()
	if len(s.slices) == 0 && s.pool == nil { // a service without pods still has a slice
		s.warnMissing(fmt.Errorf("namespace %s has no EndpointSlice of a service %s: check both names", s.namespace, s.name))
	} else {
		s.warnUnusable(odd)
	}
	s.reportIfChanged(list, found)
}

func (s *kubeSource) backends() ([]backend.Config, error) {
	if s.pool != nil {
		return s.pool.backends(s.slices, s.namespace, s.backendTemplate)
	}
	return backendsOf(s.slices, s.port, s.backendTemplate)
}

// CheckKubernetes returns an error for a k8s:// or pool:// spec outside a pod, where it can't work.
// It contacts nothing, and accepts all other specs.
func CheckKubernetes(spec string) error {
	if !strings.HasPrefix(spec, "k8s:") && !strings.HasPrefix(spec, "pool:") {
		return nil
	}
	_, err := new(kubeClient).base()
	return err
}

// roleLabel is llm-d's label for an engine's role. Slices have it from their service. They do not
// have the labels of their pods.
const roleLabel = "llm-d.ai/role"

// roleEncode is the role of an engine that only encodes media for others. It is not a backend.
const roleEncode = "encode"

// labelledRole returns the role that an object's label names, "" for none or an unknown one.
func (m *objectMeta) labelledRole() string {
	switch value := m.Labels[roleLabel]; value {
	case "prefill", "decode", "both", roleEncode:
		return value
	case "encode-prefill":
		return "prefill"
	case "prefill-decode", "encode-prefill-decode":
		return "both"
	}
	return ""
}

// readPodRoles sets each endpoint's role from its pod's label. It asks the API when a pod is new,
// and after each full list. Without permission to list pods there are no such roles.
func (s *kubeSource) readPodRoles(ctx context.Context, relisted bool) {
	present, unknown := make(map[objectRef]bool), false
	s.eachPod(func(e *endpoint) {
		_, known := s.podRoles[*e.TargetRef]
		present[*e.TargetRef], unknown = true, unknown || !known
	})
	maps.DeleteFunc(s.podRoles, func(pod objectRef, _ string) bool { return !present[pod] })
	if len(present) > 0 && (relisted || unknown && !s.podsDenied) || s.isPodRetryDue() {
		byName, err := s.api.listPodRoles(ctx, s.namespace)
		if s.notePodList(ctx, err); err == nil {
			s.podRoles = make(map[objectRef]string, len(present))
			for pod := range present {
				s.podRoles[pod] = byName[pod.Name]
			}
		}
	}
	s.eachPod(func(e *endpoint) { e.role = s.podRoles[*e.TargetRef] })
}

// notePodList logs why pods were not listed, and plans the next try after a failure. A denial is
// usual in a fleet without roles.
func (s *kubeSource) notePodList(ctx context.Context, err error) {
	_, denied := err.(deniedError)
	switch {
	case denied && !s.podsDenied:
		s.log.Info("the label llm-d.ai/role of pods is not read: the service account may not list pods", "namespace", s.namespace)
	case !denied && err != nil && ctx.Err() == nil:
		s.log.Warn("cannot read the label llm-d.ai/role of pods: keeping the known roles", "namespace", s.namespace, "error", err)
	}
	s.podsDenied = denied
	if err == nil || denied {
		s.podsRetryAt, s.podsBackoff = time.Time{}, 0
	} else {
		s.podsRetryAt = time.Now().Add(backOff(&s.podsBackoff))
	}
}

// untilPodRetry is the time until a failed list of pods is tried again, and infinite without one.
func (s *kubeSource) untilPodRetry() time.Duration {
	if s.podsRetryAt.IsZero() {
		return math.MaxInt64
	}
	return time.Until(s.podsRetryAt)
}

func (s *kubeSource) isPodRetryDue() bool { return s.untilPodRetry() <= 0 }

func (s *kubeSource) eachPod(visit func(*endpoint)) {
	for _, slice := range s.slices {
		for i := range slice.Endpoints {
			if e := &slice.Endpoints[i]; e.TargetRef != nil && e.TargetRef.Kind == "Pod" {
				visit(e)
			}
		}
	}
}

// metadataOnly asks the API to leave out the pods' specs.
const metadataOnly = "application/json;as=PartialObjectMetadataList;g=meta.k8s.io;v=v1,application/json"

// listPodRoles returns the roles of a namespace's labelled pods that have not ended, by name.
func (a *kubeClient) listPodRoles(ctx context.Context, namespace string) (map[string]string, error) {
	ctx, cancel := context.WithTimeout(ctx, apiTimeout)
	defer cancel()
	roles := make(map[string]string)
	query := url.Values{"labelSelector": {roleLabel}, "fieldSelector": {notEnded}, "limit": {strconv.Itoa(5 * pageItems)}}
	_, err := a.listPages(ctx, "list on pods", "/api/v1/namespaces/"+namespace+"/pods?"+query.Encode(), metadataOnly, func(pod *endpointSlice) error {
		roles[pod.Metadata.Name] = pod.Metadata.labelledRole()
		if len(roles) > maxPods {
			return fmt.Errorf("there are more than %d", maxPods)
		}
		return nil
	})
	return roles, err
}
