//go:build !linux

package zmtp

import "net"

func setUserTimeout(net.Conn) {}
