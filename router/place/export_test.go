package place

import (
	"kvca/router/fleet"
	"kvca/router/holding"
)

func TurnOf(p *Place) *holding.Turn { return p.turn }

func ReadFleet(p *Place, members []*fleet.Backend) *holding.Fleet {
	return p.service.readFleet(p.pool, members)
}
