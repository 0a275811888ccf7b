package accounting

import (
	"cmp"
	"maps"
	"slices"
	"strings"
	"time"

	"kvca/proxy/status/observe"
)

const (
	// maxUsers bounds the users of a slice. A heavy user comes early in each slice, and so is among
	// them.
	maxUsers = 2000
	// reportedUsers is how many users a node reports to its peers for each order of notableOrders.
	// listedUsers is the same for an Overview.
	reportedUsers, listedUsers = 50, 3
	// maxUserBytes bounds a user's name, which a client may choose.
	maxUserBytes = 64
)

// Sender is an API key, or one end user of a key or a tenant.
type Sender struct {
	Tenant string `json:"tenant,omitempty"`
	// Key is the key's fingerprint, and User is as in observe.Record. At least one is set.
	Key     string `json:"key,omitempty"`
	KeyNote string `json:"key_note,omitempty"`
	User    string `json:"user,omitempty"`
}

func senderOf(r *observe.Record) Sender {
	return Sender{r.Tenant, r.Key, r.KeyNote, r.User[:min(len(r.User), maxUserBytes)]}
}

// Name is the name by which an operator knows the sender.
func (s *Sender) Name() string { return cmp.Or(s.User, s.KeyNote, s.Key) }

// UserRow is a sender's last minute. Its JSON form is part of /cluster/status.
type UserRow struct {
	Sender
	// Requests have ended, and Refused of them got 429.
	Requests int64 `json:"requests"`
	Refused  int64 `json:"refused"`
	Tokens   int64 `json:"tokens"`
	// Waiting includes the requests that wait for their own limits. LongestWait includes the ended
	// ones.
	Running     int64   `json:"running"`
	Waiting     int64   `json:"waiting"`
	LongestWait float64 `json:"longest_wait_s"`
}

func areValid(rows []UserRow) bool {
	return len(rows) <= len(notableOrders)*reportedUsers && !slices.ContainsFunc(rows, func(r UserRow) bool {
		return min(r.Requests, r.Refused, r.Tokens, r.Running, r.Waiting) < 0 || max(r.Requests, r.Refused, r.Tokens, r.Running, r.Waiting) > maxCount
	})
}

type users map[Sender]*UserRow

// add counts a row. Once there are most/2 senders, it counts a further end user for the key, so
// that a script which invents a name for each request is still seen.
func (all users) add(row *UserRow, most int) {
	sender := row.Sender
	if all[sender] == nil && len(all) >= most/2 && sender.Key != "" {
		sender.User = ""
	}
	sum := all[sender]
	if sum == nil {
		if len(all) >= most || sender.Key == "" && sender.User == "" {
			return
		}
		sender.User = strings.Clone(sender.User) // it may be a part of a large body
		sum = &UserRow{Sender: sender}
		all[sender] = sum
	}
	sum.Requests += row.Requests
	sum.Refused += row.Refused
	sum.Tokens += row.Tokens
	sum.Running += row.Running
	sum.Waiting += row.Waiting
	sum.LongestWait = max(sum.LongestWait, row.LongestWait)
}

// maxSummedUsers bounds the users of a whole minute.
const maxSummedUsers = 2 * sliceCount * maxUsers

func (all users) addRows(rows []UserRow) {
	for i := range rows {
		all.add(&rows[i], maxSummedUsers)
	}
}

// notableOrders are the figures by which a user stands out.
var notableOrders = []func(*UserRow) float64{
	func(r *UserRow) float64 { return float64(r.Tokens) },
	func(r *UserRow) float64 { return float64(r.Running + r.Waiting) },
	func(r *UserRow) float64 { return float64(r.Refused) },
	func(r *UserRow) float64 { return r.LongestWait },
}

// notable returns the first most users of each of notableOrders, in that order.
func (all users) notable(most int) (list []UserRow) {
	isListed := make(map[*UserRow]bool)
	for _, figure := range notableOrders {
		rows := slices.DeleteFunc(slices.Collect(maps.Values(all)), func(r *UserRow) bool { return figure(r) == 0 })
		slices.SortFunc(rows, func(a, b *UserRow) int {
			if order := cmp.Compare(figure(b), figure(a)); order != 0 {
				return order
			}
			return cmp.Or(cmp.Compare(a.Key, b.Key), cmp.Compare(a.User, b.User))
		})
		for _, row := range rows[:min(len(rows), most)] {
			if !isListed[row] {
				isListed[row] = true
				list = append(list, *row)
			}
		}
	}
	return list
}

// waitSeconds leaves out the time that routing takes.
func waitSeconds(wait time.Duration) float64 { return wait.Truncate(shortestWait).Seconds() }

// countUser counts a request that has ended. b.mu is held.
func (b *Book) countUser(r Request, counts *Counts, ended time.Time) {
	if r.Key == "" && r.User == "" {
		return
	}
	slice := b.users.At(sliceOf(ended.Sub(b.started)))
	if *slice == nil {
		*slice = make(users)
	}
	slice.add(&UserRow{Sender: senderOf(r.Record), Requests: 1, Refused: counts[Refused], Tokens: r.Tokens(), LongestWait: waitSeconds(r.Queued)}, maxUsers)
}

// recentUsers returns this node's last minute, with the requests in flight. It holds the lock for
// one slice at a time.
func (b *Book) recentUsers() users {
	sum, now := make(users), sliceOf(time.Since(b.started))
	for age := range int64(sliceCount) {
		b.mu.Lock()
		if slice := b.users.Get(now - age); slice != nil {
			for _, row := range *slice {
				sum.add(row, maxSummedUsers)
			}
		}
		b.mu.Unlock()
	}
	for _, u := range b.Unfinished() {
		row := UserRow{Sender: senderOf(&u.Record), Running: 1, LongestWait: waitSeconds(u.Queued)}
		if u.Stage != observe.StageRunning && row.LongestWait > 0 {
			row.Running, row.Waiting = 0, 1
		}
		sum.add(&row, maxSummedUsers)
	}
	return sum
}
