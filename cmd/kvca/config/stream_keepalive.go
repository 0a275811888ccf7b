package config

import (
	"fmt"

	"kvca/proxy"
)

// streamKeepalive reads a fixed interval, or "auto" for the default interval that waits for the queue.
func (o *Option) streamKeepalive(to *proxy.Config) *Option {
	o.current = func() string {
		if to.KeepaliveWaitsForQueue {
			return "auto"
		}
		return to.StreamKeepalive.String()
	}
	setInterval := store(&to.StreamKeepalive, durationBetween(0, day))
	return o.value("DURATION", func(text string) error {
		to.KeepaliveWaitsForQueue = text == "auto"
		if to.KeepaliveWaitsForQueue {
			to.StreamKeepalive = proxy.DefaultConfig().StreamKeepalive
		} else if err := setInterval(text); err != nil {
			return fmt.Errorf("%w, or auto", err)
		}
		return nil
	})
}
