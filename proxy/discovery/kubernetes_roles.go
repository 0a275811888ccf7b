package discovery

import (
	"context"
	"maps"
	"math"
	"net/url"
	"strconv"
	"time"
)

// roleLabel is llm-d's label for an engine's role. Slices have it from their service. They do not
// have the labels of their pods.
const roleLabel = "llm-d.ai/role"

// roleEncode is the role of an engine that only encodes media for others. It is no backend.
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

// readPodRoles sets each endpoint's role from its pod's label. It asks the API when a pod is new, and
// after each full list. Without the right to list pods there are no such roles.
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

// notePodList logs why pods were not listed, and plans the next try after a failure. A denial is usual in a fleet without roles.
func (s *kubeSource) notePodList(ctx context.Context, err error) {
	_, denied := err.(deniedError)
	switch {
	case denied && !s.podsDenied:
		s.log.Info("the label llm-d.ai/role of pods is not read: the service account may not list pods", "namespace", s.namespace)
	case !denied && err != nil && ctx.Err() == nil:
		s.log.Warn("cannot read the label llm-d.ai/role of pods: known roles stay", "namespace", s.namespace, "error", err)
	}
	s.podsDenied = denied
	if err == nil || denied {
		s.podsRetryAt, s.podsBackoff = time.Time{}, 0
	} else {
		s.podsRetryAt = time.Now().Add(backOff(&s.podsBackoff))
	}
}

// untilPodRetry is the time until a failed list of pods is tried again, and endless without one.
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

// listPodRoles returns the roles of a namespace's labelled pods, by name.
func (a *kubeClient) listPodRoles(ctx context.Context, namespace string) (map[string]string, error) {
	ctx, cancel := context.WithTimeout(ctx, apiTimeout)
	defer cancel()
	roles := make(map[string]string)
	query := url.Values{"labelSelector": {roleLabel}, "limit": {strconv.Itoa(5 * pageItems)}}
	_, err := a.listPages(ctx, "list on pods", "/api/v1/namespaces/"+namespace+"/pods?"+query.Encode(), metadataOnly, func(pod *endpointSlice) error {
		roles[pod.Metadata.Name] = pod.Metadata.labelledRole()
		return nil
	})
	return roles, err
}
