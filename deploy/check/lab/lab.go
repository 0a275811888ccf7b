//go:build linux

// Package lab runs the chart against a real Kubernetes control plane on one machine: make kube.
//
// etcd, the API server, the controllers, kubectl and Helm are the real programs. This package stands
// in for the scheduler, the kubelet, a storage driver, the cluster's DNS and a service's load
// balancer. Each pod is a process with its own address, user, volumes and token. Network policies,
// resource limits and liveness probes have no effect, and the engines are fakes.
//
// The lab must be the first process of new PID, mount and network namespaces. So it reaches no other
// host, and nothing that it starts outlives it.
package lab

import (
	"context"
	"crypto/rand"
	"errors"
	"fmt"
	"net"
	"os"
	"os/exec"
	"path/filepath"
	"strings"
	"sync"
	"time"

	coreclient "k8s.io/client-go/kubernetes/typed/core/v1"
	discoveryclient "k8s.io/client-go/kubernetes/typed/discovery/v1"
	"k8s.io/client-go/rest"
	"k8s.io/client-go/util/cert"
)

const (
	// hostAddress is the address of the API server and the name server, on the pods' bridge.
	hostAddress = "10.77.0.1"
	apiURL      = "https://" + hostAddress + ":6443"

	syncInterval   = 500 * time.Millisecond
	startTimeout   = 3 * time.Minute
	commandTimeout = 15 * time.Minute
)

// Lab is a running cluster.
type Lab struct {
	dir       string
	images    map[string]string
	core      *coreclient.CoreV1Client
	discovery *discoveryclient.DiscoveryV1Client

	etcd, apiServer, controllers *process
	stop                         context.CancelFunc
	work                         sync.WaitGroup

	mu        sync.Mutex
	pods      map[string]*pod     // by UID
	endpoints map[string][]string // the ready addresses, by SERVICE.NAMESPACE
}

// Start starts a cluster whose files and logs are in dir. images has a static program for each image
// tag. The control plane's programs, ip and nsenter must be on the PATH. After an error, the caller
// must exit, which ends what was started.
func Start(dir string, images map[string]string) (*Lab, error) {
	addresses, err := net.InterfaceAddrs()
	if err != nil || len(addresses) > 0 || os.Getpid() != 1 {
		return nil, errors.New("the lab needs new PID and network namespaces: start it with make kube")
	}
	l := &Lab{dir: dir, images: images, pods: make(map[string]*pod)}
	for _, step := range []func() error{l.writeCredentials, l.startEtcd, l.StartAPIServer, l.AddStorageClass, l.startNode} {
		if err := step(); err != nil {
			return nil, fmt.Errorf("start the lab in %s: %w", dir, err)
		}
	}
	return l, nil
}

// Close kills the pods and the control plane, and waits for them.
func (l *Lab) Close() {
	l.stop()
	l.work.Wait()
	l.StopAPIServer()
	l.etcd.kill()
}

// Shell runs a bash script in the lab's folder as the cluster's administrator, for up to 15 minutes.
// It stops at the first command that fails. The error includes the output.
func (l *Lab) Shell(script string) (string, error) {
	ctx, cancel := context.WithTimeout(context.Background(), commandTimeout)
	defer cancel()
	cmd := exec.CommandContext(ctx, "bash", "-euo", "pipefail", "-c", script)
	cmd.Dir = l.dir
	cmd.Env = l.environment()
	cmd.WaitDelay = time.Second
	out, err := cmd.CombinedOutput()
	if err != nil {
		err = fmt.Errorf("%s: %w\n%s", script, err, out)
	}
	return string(out), err
}

// environment hides the user's own clusters and settings from the lab's programs.
func (l *Lab) environment() []string {
	return []string{"PATH=" + os.Getenv("PATH"), "HOME=" + l.dir, "KUBECONFIG=" + filepath.Join(l.dir, "kubeconfig")}
}

func (l *Lab) writeCredentials() error {
	certificate, key, err := cert.GenerateSelfSignedCertKey(hostAddress, nil, nil)
	if err != nil {
		return err
	}
	token := rand.Text()
	kubeconfig := fmt.Appendf(nil, `current-context: lab
contexts: [{name: lab, context: {cluster: lab, user: admin}}]
clusters: [{name: lab, cluster: {server: %q, certificate-authority: api.crt}}]
users: [{name: admin, user: {token: %q}}]
`, apiURL, token)
	files := map[string][]byte{"api.crt": certificate, "api.key": key, "kubeconfig": kubeconfig, "users.csv": []byte(token + ",admin,admin,system:masters\n")}
	for name, content := range files {
		if err := os.WriteFile(filepath.Join(l.dir, name), content, 0o600); err != nil {
			return err
		}
	}
	config := &rest.Config{Host: apiURL, BearerToken: token, TLSClientConfig: rest.TLSClientConfig{CAData: certificate}, QPS: -1, Timeout: 10 * time.Second}
	l.core, err = coreclient.NewForConfig(config)
	if err != nil {
		return err
	}
	l.discovery, err = discoveryclient.NewForConfig(config)
	return err
}

func (l *Lab) startEtcd() error {
	// A bridge without its own hardware address would change it as pods come and go.
	_, err := l.Shell(`mkdir logs
		ip link set lo up
		ip link add pods address 02:77:00:00:00:01 up type bridge
		ip address add ` + hostAddress + `/16 dev pods`)
	if err != nil {
		return err
	}
	l.etcd, err = l.startDaemon("etcd --data-dir=etcd --unsafe-no-fsync")
	return err
}

// StartAPIServer starts the API server, waits until it is ready, and starts the controllers.
func (l *Lab) StartAPIServer() (err error) {
	l.apiServer, err = l.startDaemon(`kube-apiserver --etcd-servers=http://127.0.0.1:2379 --advertise-address=` + hostAddress + `
		--tls-cert-file=api.crt --tls-private-key-file=api.key --token-auth-file=users.csv --authorization-mode=RBAC
		--service-account-key-file=api.key --service-account-signing-key-file=api.key --service-account-issuer=` + apiURL + `
		--service-cluster-ip-range=10.78.0.0/16`)
	if err != nil {
		return err
	}
	err = Await(startTimeout, func() error {
		return l.core.RESTClient().Get().AbsPath("/readyz").Do(context.Background()).Error()
	})
	if err != nil {
		return fmt.Errorf("wait for the API server: %w", err)
	}
	// The node sends no heartbeats, so its lifecycle controller would evict the pods.
	l.controllers, err = l.startDaemon(`kube-controller-manager --kubeconfig=kubeconfig --root-ca-file=api.crt
		--leader-elect=false --secure-port=0 --controllers=*,-nodelifecycle`)
	return err
}

// StopAPIServer kills the API server and the controllers. Pods run on, and endpoints stay as they are.
func (l *Lab) StopAPIServer() {
	l.apiServer.kill()
	l.controllers.kill()
}

func (l *Lab) startDaemon(command string) (*process, error) {
	args := strings.Fields(command)
	cmd := exec.Command(args[0], args[1:]...)
	cmd.Env = l.environment()
	return l.startProcess(args[0], cmd)
}

// Await calls check twice a second until it returns nil. After limit it returns the last error.
func Await(limit time.Duration, check func() error) error {
	end := time.Now().Add(limit)
	for {
		err := check()
		if err == nil || time.Now().After(end) {
			return err
		}
		time.Sleep(syncInterval)
	}
}

// sleep waits for d, and reports whether ctx is still active.
func sleep(ctx context.Context, d time.Duration) bool {
	select {
	case <-ctx.Done():
	case <-time.After(d):
	}
	return ctx.Err() == nil
}

// process is a program that the lab has started. A nil one is not running.
type process struct {
	*os.Process
	ended chan struct{}
}

// startProcess starts cmd, and appends its output to logs/NAME.
func (l *Lab) startProcess(name string, cmd *exec.Cmd) (*process, error) {
	log, err := os.OpenFile(filepath.Join(l.dir, "logs", name), os.O_CREATE|os.O_APPEND|os.O_WRONLY, 0o644)
	if err != nil {
		return nil, err
	}
	defer log.Close()
	cmd.Dir = l.dir
	cmd.Stdout = log
	cmd.Stderr = log
	if err := cmd.Start(); err != nil {
		return nil, fmt.Errorf("start %s: %w", name, err)
	}
	p := &process{Process: cmd.Process, ended: make(chan struct{})}
	go func() {
		_ = cmd.Wait() // its log says why it ended
		close(p.ended)
	}()
	return p, nil
}

func (p *process) running() bool {
	if p == nil {
		return false
	}
	select {
	case <-p.ended:
		return false
	default:
		return true
	}
}

// kill ends the process and waits for it.
func (p *process) kill() {
	if p != nil {
		_ = p.Kill() // it may have ended
		<-p.ended
	}
}
