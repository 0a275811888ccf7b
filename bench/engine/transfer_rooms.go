package engine

import (
	"crypto/sha256"
	"encoding/json"
	"net"
	"net/http"
	"strconv"
	"time"
)

const (
	// roomTimeout is how long an SGLang leg waits for the other one.
	roomTimeout = 300 * time.Second
	// heartbeatTimeout is how long a decode engine takes to notice that the prefill engine has given up a request.
	heartbeatTimeout = 10 * time.Second
	// maxRooms is how many rooms a fabric remembers. The second use of an older one goes unnoticed.
	maxRooms = 1 << 16
)

// room is where the two legs of an SGLang request meet.
type room struct {
	fabric   *Fabric
	number   int64
	body     [sha256.Size]byte // of the leg that came first
	received map[Role]bool     // guarded by fabric.mu

	prefillReady, decodeReady chan struct{} // closed when that engine has accepted its leg
	computed                  chan struct{} // closed when the prefill leg has ended; the members below are set by then
	sent                      bool
	cached                    int
}

// receiveRoomLeg returns the leg that body is, or nil for a plain request. raw is the body as it came. Lists of rooms, which go
// with lists of prompts, are not simulated.
func (f *Fabric) receiveRoomLeg(c *call, body members, raw []byte) (leg, error) {
	var (
		cfg    = c.s.cfg.Transfer
		host   string
		port   int
		number int64
	)
	switch {
	case !body.has("bootstrap_room") && (cfg.Role == RoleBoth || !c.generates()):
		return nil, nil
	case !body.has("bootstrap_room"):
		return nil, f.violation(http.StatusBadRequest, "Disaggregated request received without bootstrap room id, at a %s engine", cfg.Role)
	case cfg.Role == RoleBoth:
		return nil, f.violation(http.StatusBadRequest, "an engine without a role got a bootstrap_room")
	case json.Unmarshal(body["bootstrap_room"], &number) != nil || number < 0:
		return nil, f.violation(http.StatusBadRequest, "bootstrap_room %.80s is no integer from 0 to 2^63-1", body["bootstrap_room"])
	case json.Unmarshal(body["bootstrap_host"], &host) != nil || json.Unmarshal(body["bootstrap_port"], &port) != nil || host == "":
		return nil, f.violation(http.StatusBadRequest, "room %d: bootstrap_host or bootstrap_port is missing or malformed", number)
	}
	if named := net.JoinHostPort(host, strconv.Itoa(port)); cfg.Role == RolePrefill && cfg.Bootstrap != "" && named != cfg.Bootstrap {
		return nil, f.violation(http.StatusBadRequest, "room %d: the bootstrap server is at %s, not at %.80s", number, cfg.Bootstrap, named)
	}
	sum := sha256.Sum256(raw)
	r, again := f.enterRoom(number, cfg.Role, sum)
	switch {
	case again:
		return nil, f.violation(http.StatusInternalServerError, "room %d was used twice", number)
	case r.body != sum:
		return nil, f.violation(http.StatusInternalServerError, "room %d: the legs have different bodies", number)
	case cfg.Role == RolePrefill:
		f.add(&f.stats.PrefillLegs, 1)
		return roomPrefill{r}, nil
	}
	f.add(&f.stats.DecodeLegs, 1)
	return roomDecode{r}, nil
}

// enterRoom finds or makes a room, and reports whether a leg of that role has been in it before.
func (f *Fabric) enterRoom(number int64, role Role, body [sha256.Size]byte) (r *room, again bool) {
	f.mu.Lock()
	defer f.mu.Unlock()
	if r = f.rooms[number]; r == nil {
		r = &room{
			fabric: f, number: number, body: body, received: map[Role]bool{},
			prefillReady: make(chan struct{}), decodeReady: make(chan struct{}), computed: make(chan struct{}),
		}
		f.rooms[number], f.roomOrder = r, append(f.roomOrder, number)
	}
	if len(f.roomOrder) > maxRooms {
		delete(f.rooms, f.roomOrder[0])
		f.roomOrder = f.roomOrder[1:]
	}
	again, r.received[role] = r.received[role], true
	return r, again
}

// meet announces one leg and waits for the other. If the other engine has refused its leg, only the gateway can end the wait.
func (r *room) meet(c *call, own chan<- struct{}, other <-chan struct{}) error {
	f := r.fabric
	f.add(&f.stats.Waiting, 1)
	defer f.add(&f.stats.Waiting, -1)
	close(own)
	if met, err := c.await(other, roomTimeout); met || err != nil {
		return err
	}
	return f.violation(http.StatusInternalServerError, "room %d: the %s leg was alone for %v", r.number, c.s.cfg.Transfer.Role, roomTimeout)
}

// roomPrefill is a prefill leg at an SGLang engine.
type roomPrefill struct{ *room }

func (p roomPrefill) begin(c *call, j *job) error {
	j.endAfterFirstToken()
	err := p.meet(c, p.prefillReady, p.decodeReady)
	if err != nil {
		close(p.computed)
	}
	return err
}

func (p roomPrefill) end(c *call, j *job, err error) {
	p.sent, p.cached = err == nil && !j.bad && c.legFault != failTransfer, j.cached
	close(p.computed)
}

// roomDecode is a decode leg at an SGLang engine.
type roomDecode struct{ *room }

func (d roomDecode) begin(c *call, j *job) error {
	if err := d.meet(c, d.decodeReady, d.prefillReady); err != nil {
		return err
	}
	computed, err := c.await(d.computed, roomTimeout)
	if err != nil {
		return err
	}
	if computed && d.sent {
		return c.fetch(j, d.cached)
	}
	if _, err := c.await(nil, heartbeatTimeout); err != nil {
		return err
	}
	return c.failTransfer()
}

func (roomDecode) end(*call, *job, error) {}
