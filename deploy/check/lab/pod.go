//go:build linux

package lab

import (
	"context"
	"encoding/json"
	"fmt"
	"log/slog"
	"net/http"
	"os"
	"os/exec"
	"strconv"
	"sync/atomic"
	"syscall"
	"time"

	core "k8s.io/api/core/v1"
	meta "k8s.io/apimachinery/pkg/apis/meta/v1"
	"k8s.io/apimachinery/pkg/types"
)

const (
	// restartBackoff is the least time between two starts of a container.
	restartBackoff = 10 * time.Second
	// volumeInterval is the time between updates of a running pod's volumes.
	volumeInterval = 10 * time.Second
)

// pod does for one pod with one container what the kubelet does.
type pod struct {
	core.Pod // as first seen
	lab      *Lab
	address  string
	deleted  atomic.Bool
	// backsOff keeps a container that has ended from starting again.
	backsOff atomic.Bool
	// sandbox holds the network namespace, which outlasts restarts of the container.
	sandbox, container atomic.Pointer[process]

	// The fields below belong to run.
	bound                          bool
	mountedAt, startedAt, probedAt time.Time
	failedProbes                   int32
	status, reported               containerStatus
}

type containerStatus struct {
	running, ready bool
	starts         int32
}

func (p *pod) spec() *core.Container { return &p.Spec.Containers[0] }
func (p *pod) fullName() string      { return p.Name + "." + p.Namespace }

// run keeps the pod running until it is deleted or ctx ends.
func (p *pod) run(ctx context.Context) {
	logged := ""
	for !p.deleted.Load() && sleep(ctx, syncInterval) {
		err := p.sync(ctx)
		if err != nil && err.Error() != logged {
			logged = err.Error()
			slog.Warn("cannot sync a pod", "pod", p.fullName(), "error", err)
		}
	}
	p.terminate(ctx)
	p.sandbox.Load().kill()
	now := meta.DeleteOptions{GracePeriodSeconds: new(int64), Preconditions: &meta.Preconditions{UID: &p.UID}}
	_ = p.lab.core.Pods(p.Namespace).Delete(ctx, p.Name, now) // it may be gone
}

func (p *pod) sync(ctx context.Context) error {
	if err := p.schedule(ctx); err != nil {
		return err
	}
	if time.Since(p.mountedAt) > volumeInterval {
		err := p.writeVolumes(ctx)
		if err != nil && p.mountedAt.IsZero() {
			return err // only the first start needs them: later the last files stay
		}
		p.mountedAt = time.Now()
	}
	if !p.container.Load().running() && time.Since(p.startedAt) > restartBackoff && !p.backsOff.Load() {
		container, err := p.lab.startProcess(p.fullName(), p.command(ctx, append([]string{entrypoint}, p.spec().Args...)))
		if err != nil {
			return err
		}
		p.container.Store(container)
		p.startedAt = time.Now()
		p.status = containerStatus{starts: p.status.starts + 1}
	}
	p.probe()
	return p.report(ctx)
}

// schedule gives the pod its root folder and its address, and binds it to the node, each once.
func (p *pod) schedule(ctx context.Context) error {
	if p.sandbox.Load() == nil {
		if err := p.createSandbox(); err != nil {
			return err
		}
	}
	if p.bound {
		return nil
	}
	binding := &core.Binding{ObjectMeta: meta.ObjectMeta{Name: p.Name, UID: p.UID}, Target: core.ObjectReference{Name: nodeName}}
	err := p.lab.core.Pods(p.Namespace).Bind(ctx, binding, meta.CreateOptions{})
	p.bound = err == nil
	return err
}

func (p *pod) createSandbox() error {
	if err := p.writeImage(); err != nil {
		return err
	}
	cmd := exec.Command("sleep", "infinity")
	cmd.SysProcAttr = &syscall.SysProcAttr{Cloneflags: syscall.CLONE_NEWNET}
	sandbox, err := p.lab.startProcess(p.fullName(), cmd)
	if err != nil {
		return err
	}
	p.sandbox.Store(sandbox)
	_, err = p.lab.Shell(fmt.Sprintf(`ip link add pod%[1]d master pods up type veth peer name eth0 netns %[1]d
		printf 'link set lo up\nlink set eth0 up\naddress add %[2]s/16 dev eth0\n' | nsenter --net --target %[1]d ip -batch -`, sandbox.Pid, p.address))
	return err
}

// command returns a command that runs with the container's network, files, user and variables.
func (p *pod) command(ctx context.Context, args []string) *exec.Cmd {
	security := p.Spec.SecurityContext
	user := fmt.Sprintf("--userspec=%d:%d", idOrRoot(security.RunAsUser), idOrRoot(security.RunAsGroup))
	enter := []string{"--net", "--target", strconv.Itoa(p.sandbox.Load().Pid), "chroot", user, p.root()}
	cmd := exec.CommandContext(ctx, "nsenter", append(enter, args...)...)
	cmd.Env = []string{"PATH=" + os.Getenv("PATH"), "KUBERNETES_SERVICE_HOST=" + hostAddress, "KUBERNETES_SERVICE_PORT=6443"}
	for _, e := range p.spec().Env {
		if e.ValueFrom != nil {
			e.Value = p.field(e.ValueFrom.FieldRef)
		}
		cmd.Env = append(cmd.Env, e.Name+"="+e.Value)
	}
	return cmd
}

func idOrRoot(id *int64) int {
	if id == nil {
		return 0
	}
	return int(*id)
}

// probe updates the status by the readiness probe, which must be an HTTP request to a named port.
func (p *pod) probe() {
	p.status.running = p.container.Load().running()
	p.status.ready = p.status.ready && p.status.running
	probe := p.spec().ReadinessProbe
	if time.Since(p.probedAt) < time.Duration(probe.PeriodSeconds)*time.Second {
		return
	}
	p.probedAt = time.Now()
	p.failedProbes++
	client := http.Client{Transport: newConnections, Timeout: time.Duration(probe.TimeoutSeconds) * time.Second}
	for _, port := range p.spec().Ports {
		if port.Name != probe.HTTPGet.Port.StrVal {
			continue
		}
		answer, err := client.Get(fmt.Sprintf("http://%s:%d%s", p.address, port.ContainerPort, probe.HTTPGet.Path))
		if err != nil {
			break
		}
		answer.Body.Close()
		if answer.StatusCode == http.StatusOK {
			p.failedProbes = 0
		}
	}
	p.status.ready = p.failedProbes == 0 || p.status.ready && p.failedProbes < probe.FailureThreshold
}

// report tells the API server of a changed status.
func (p *pod) report(ctx context.Context) error {
	if p.status == p.reported {
		return nil
	}
	ready := core.PodCondition{Type: core.PodReady, Status: core.ConditionFalse, LastTransitionTime: meta.Now()}
	if p.status.ready {
		ready.Status = core.ConditionTrue
	}
	container := core.ContainerStatus{Name: p.spec().Name, Image: p.spec().Image, Ready: p.status.ready, RestartCount: p.status.starts - 1}
	if p.status.running {
		container.State.Running = &core.ContainerStateRunning{}
	} else {
		container.State.Waiting = &core.ContainerStateWaiting{Reason: "CrashLoopBackOff"}
	}
	patch, err := json.Marshal(map[string]core.PodStatus{"status": {
		Phase: core.PodRunning, PodIP: p.address, Conditions: []core.PodCondition{ready}, ContainerStatuses: []core.ContainerStatus{container},
	}})
	if err != nil {
		return err
	}
	_, err = p.lab.core.Pods(p.Namespace).Patch(ctx, p.Name, types.MergePatchType, patch, meta.PatchOptions{}, "status")
	if err == nil {
		p.reported = p.status
	}
	return err
}

// terminate runs a preStop sleep, sends SIGTERM, and kills the container after the grace period.
func (p *pod) terminate(ctx context.Context) {
	container := p.container.Load()
	if !container.running() {
		return
	}
	ctx, cancel := context.WithTimeout(ctx, time.Duration(*p.Spec.TerminationGracePeriodSeconds)*time.Second)
	defer cancel()
	if hooks := p.spec().Lifecycle; hooks != nil && hooks.PreStop != nil && hooks.PreStop.Sleep != nil {
		sleep(ctx, time.Duration(hooks.PreStop.Sleep.Seconds)*time.Second)
	}
	_ = container.Signal(syscall.SIGTERM) // it may have ended
	select {
	case <-container.ended:
	case <-ctx.Done():
		container.kill()
	}
}

func (l *Lab) runningPod(name string) (*pod, error) {
	l.mu.Lock()
	defer l.mu.Unlock()
	for _, p := range l.pods {
		if p.fullName() == name && p.container.Load().running() {
			return p, nil
		}
	}
	return nil, fmt.Errorf("the pod %s is not running", name)
}

// Exec stands in for kubectl exec in POD.NAMESPACE. It returns the output, within a minute.
func (l *Lab) Exec(name string, args ...string) ([]byte, error) {
	p, err := l.runningPod(name)
	if err != nil {
		return nil, err
	}
	ctx, cancel := context.WithTimeout(context.Background(), time.Minute)
	defer cancel()
	return p.command(ctx, args).CombinedOutput()
}

// RestartContainer ends the container of POD.NAMESPACE as a failed liveness probe does, and returns
// the pod's address once it has ended. The lab then starts it again, even without the API server.
func (l *Lab) RestartContainer(name string) (string, error) {
	p, err := l.runningPod(name)
	if err != nil {
		return "", err
	}
	p.terminate(context.Background())
	return p.address, nil
}

// CrashContainer kills the container of POD.NAMESPACE, which stays in CrashLoopBackOff until restart
// is called.
func (l *Lab) CrashContainer(name string) (restart func(), err error) {
	p, err := l.runningPod(name)
	if err != nil {
		return nil, err
	}
	p.backsOff.Store(true)
	p.container.Load().kill()
	return func() { p.backsOff.Store(false) }, nil
}
