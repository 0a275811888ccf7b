//go:build !unix

package backend

import "net"

// canCheckInput is false, so net/http carries all requests.
const canCheckInput = false

func inputCheck(net.Conn) func() bool { return nil }
