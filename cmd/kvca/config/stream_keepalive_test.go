package config

import (
	"testing"
	"time"
)

func TestKeepaliveWaitsForQueueUnlessAnIntervalIsSet(t *testing.T) {
	for given, waits := range map[string]bool{"": true, "auto": true, "15s": false} {
		var src Sources
		if given != "" {
			src.Flags = map[string][]string{"stream-keepalive": {given}}
		}
		s, err := Load(src)
		if err != nil || s.Proxy.StreamKeepalive != 15*time.Second || s.Proxy.KeepaliveWaitsForQueue != waits {
			t.Errorf("%q: every %v, waits %t, error %v", given, s.Proxy.StreamKeepalive, s.Proxy.KeepaliveWaitsForQueue, err)
		}
	}
}
