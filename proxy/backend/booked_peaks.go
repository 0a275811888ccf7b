package backend

import "kvca/proxy/backend/dialect"

// bookedPeaks tracks how many of the gateway's sequences an engine's gauges may include: the most
// that were reserved while the engine may have set the gauges. If sequences that have ended since
// then counted as bypass traffic, they would keep slots idle and keep clients away from their
// caches.
type bookedPeaks struct {
	sinceReading int64 // the peak since the last scrape with gauges began
	gauges       gauges
	atChange     int64 // sinceReading, when these gauges first appeared
}

// gauges are the figures that an engine sets together. Equal values count as the same reading.
type gauges struct{ running, waiting, kvUsage float64 }

// add records the peak of a period between scrapes.
func (p *bookedPeaks) add(peak int64) { p.sinceReading = max(p.sinceReading, peak) }

// behind takes a scrape's load and the peak during that scrape, and returns the peak that the load
// may count.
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
