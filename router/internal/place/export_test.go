package place

import (
	"kvca/router/internal/fleet"
	"kvca/router/internal/holding"
)

func TurnOf(p *Place) *holding.Turn { return p.turn }

func ReadFleet(p *Place, members []*fleet.Backend) *holding.Fleet {
	return p.service.readFleet(p.pool, members)
}
