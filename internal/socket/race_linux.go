//go:build race && (amd64 || arm64)

package socket

func init() { raceDetector = true }
