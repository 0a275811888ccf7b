package router

import (
	"math"
	"time"

	"kvca/internal/room"
)

// RoomLimits returns all values of RoomStatus.Limit. Metrics have a series for each.
func RoomLimits() []string {
	return []string{string(room.Memory), string(room.Prefill), string(room.Slots), string(room.TimePerToken)}
}

// RoomStatus says how full a backend is under AutoMaxActive. Its JSON form is part of /cluster/status.
type RoomStatus struct {
	// Limit is the resource that lets the fewest further requests in, one of RoomLimits.
	Limit string `json:"limit"`
	// Full says that the tenants of the last class have to wait.
	Full bool `json:"full"`
	// Memory is the part of the KV memory that is in use or booked. It may exceed 1, and is nil if the size is unknown.
	Memory *float64 `json:"memory,omitempty"`
	// PrefillSeconds is the outstanding prefill.
	PrefillSeconds float64 `json:"prefill_s"`
	// Slots is 0 if they are unknown.
	Slots int64 `json:"slots,omitempty"`
}

// RoomStatus returns the room on b for a request of that rank that is like the running ones. It is nil without AutoMaxActive.
func (r *Router) RoomStatus(b *Backend, rank room.Priority) *RoomStatus {
	if !r.isAuto() {
		return nil
	}
	e := r.readRoom(b)
	requests := max(e.requests, 1)
	prompt := e.Prompts / requests // it stands for the prefill too, since most running requests have none left
	fits, scarcest := e.Fits(room.Need{Prompt: prompt, Answer: e.Answers / requests, Prefill: prompt, Rank: rank})
	s := &RoomStatus{Limit: string(scarcest), Full: fits == 0, PrefillSeconds: e.PrefillTime(rank, 0, e.Prefill).Round(time.Millisecond).Seconds(), Slots: e.KnownSlots()}
	if e.Memory > 0 {
		s.Memory = new(math.Round(1000*e.UsedMemory()) / 1000)
	}
	return s
}
