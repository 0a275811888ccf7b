//go:build linux

package lab

import "testing"

// poolDefinition has the names of the real InferencePool, without its validation.
const poolDefinition = `kubectl apply -f - <<END
apiVersion: apiextensions.k8s.io/v1
kind: CustomResourceDefinition
metadata:
  name: inferencepools.inference.networking.k8s.io
  annotations: {api-approved.kubernetes.io: unapproved}
spec:
  group: inference.networking.k8s.io
  scope: Namespaced
  names: {kind: InferencePool, plural: inferencepools}
  versions:
    - {name: v1, served: true, storage: true, schema: {openAPIV3Schema: {type: object, x-kubernetes-preserve-unknown-fields: true}}}
END`

const llamaPool = `kubectl apply -f - <<END
apiVersion: inference.networking.k8s.io/v1
kind: InferencePool
metadata: {name: llama}
spec: {selector: {matchLabels: {model: llama}}, targetPorts: [{number: 8000}]}
END`

func TestPickerFollowsAnInferencePool(t *testing.T) {
	t.Parallel()
	n := newNamespace(t, "picker")
	n.run(poolDefinition)
	n.run(startEngines)
	n.install(chart + ` --set 'replicas=1,picker.enabled=true,discovery.pools={llama}' --set-json 'picker.from=[{"podSelector":{}}]'`)
	n.run(llamaPool)
	n.awaitStatus(0, func(s status) bool { return len(s.Backends) == 2 })
	n.run("kubectl scale deployment/llama --replicas 3")
	n.awaitStatus(0, func(s status) bool { return len(s.Backends) == 3 })
	n.wantOutput("kubectl get endpointslices -l kubernetes.io/service-name=kvca-picker", "9002")
}
