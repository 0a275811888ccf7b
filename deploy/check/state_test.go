package check

import (
	"slices"
	"testing"

	apps "k8s.io/api/apps/v1"
	core "k8s.io/api/core/v1"
)

const (
	stateDir  = "/var/lib/kvca"
	stateFlag = "--state-dir=" + stateDir
)

// A state directory that is lost with its pod would let kvca key report a change as saved.
func TestPodsGetAStateDirectoryOnlyWithAVolumeClaim(t *testing.T) {
	for given, want := range map[string]bool{
		"":                               true,
		"persistence: null":              true,
		"persistence: {enabled: false}":  false,
		"config: {state_dir: /own}":      false,
		"extraArgs: [--state-dir, /own]": false,
		"extraEnv: [{name: KVCA_STATE_DIR, value: /own}]": false,
	} {
		spec := the[*apps.StatefulSet](charted(t, values(t, given))).Spec
		container := spec.Template.Spec.Containers[0]
		isMounted := slices.ContainsFunc(container.VolumeMounts, func(m core.VolumeMount) bool { return m.MountPath == stateDir })
		if len(spec.VolumeClaimTemplates) == 1 != want || isMounted != want || slices.Contains(container.Args, stateFlag) != want {
			t.Errorf("%q gives the claims %v, mounts %v and arguments %v", given, spec.VolumeClaimTemplates, container.VolumeMounts, container.Args)
		}
	}
}

func TestClaimsHaveTheChosenClassAndSize(t *testing.T) {
	for given, want := range map[string]string{"fast": "fast", "-": ""} {
		set := charted(t, map[string]any{"persistence": map[string]any{"storageClass": given, "size": "20Gi"}})
		claim := the[*apps.StatefulSet](set).Spec.VolumeClaimTemplates[0].Spec
		if claim.StorageClassName == nil || *claim.StorageClassName != want || claim.Resources.Requests.Storage().String() != "20Gi" {
			t.Errorf("the class %q gives %v", given, &claim)
		}
	}
}

func TestEachComposeNodeHasItsOwnStateVolume(t *testing.T) {
	taken := make(map[string]bool)
	for name, s := range composed(t).Services {
		if len(s.Volumes) != 1 || s.Volumes[0].Target != stateDir || taken[s.Volumes[0].Source] || !slices.Contains(s.Command, stateFlag) {
			t.Fatalf("%s has the volumes %v and the command %v", name, s.Volumes, s.Command)
		}
		taken[s.Volumes[0].Source] = true
	}
}
