//go:build !unix

package link

// Here all reads and writes go through the connection.
var sysRead, sysWrite func(fd int, b []byte) (int, error)
