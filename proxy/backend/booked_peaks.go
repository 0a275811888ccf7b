package backend

import "kvca/proxy/backend/dialect"

// bookedPeaks tells how many of the gateway's sequences an engine's gauges may count: the most that were booked while the engine
// may have set them. If those that have ended since counted as bypass, they would keep slots idle and clients off their caches.
type bookedPeaks struct {
	sinceReading int64 // the peak since the last scrape with gauges began
	gauges       gauges
	atChange     int64 // sinceReading, when these gauges first showed
}

// gauges are the figures that an engine sets together. Equal ones are taken for the same reading.
type gauges struct{ running, waiting, kvUsage float64 }

// add takes the peak of a time between scrapes.
func (p *bookedPeaks) add(peak int64) { p.sinceReading = max(p.sinceReading, peak) }

// behind takes a scrape's load and the peak during that scrape, and returns the peak that the load may count.
func (p *bookedPeaks) behind(load *dialect.Load, duringScrape int64) int64 {
	p.add(duringScrape)
	if !load.Known || load.Dialect == nil || !load.Dialect.GaugesLag {
		return duringScrape
	}
	if now := (gauges{load.Running, load.Waiting, load.KVUsage}); now != p.gauges {
		p.gauges = now
		p.atChange = p.sinceReading
	}
	p.sinceReading = duringScrape
	return max(p.atChange, duringScrape)
}
