//go:build linux

package lab

import (
	"fmt"
	"os"
	"os/exec"
	"path/filepath"
)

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
