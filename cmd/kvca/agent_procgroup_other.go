//go:build !unix

package main

import "os/exec"

func setProcessGroup(*exec.Cmd)    {}
func terminateGroup(cmd *exec.Cmd) { _ = cmd.Process.Kill() } // there is no other signal
func killGroup(cmd *exec.Cmd)      { _ = cmd.Process.Kill() }
