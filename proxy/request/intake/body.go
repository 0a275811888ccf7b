package intake

import (
	"bytes"
	"encoding/json"
	"fmt"
	"hash/crc32"
	"math/bits"
	"slices"
	"sync"
	"sync/atomic"
	"time"

	"kvca/proxy/backend/bodyfilter"
	"kvca/proxy/request/apierror"
	"kvca/state/cbr"
)

// A request's body is held in memory in full, since it is hashed before it is sent, and it may be
// sent again. Buffers from minBuffer to maxPooledBuffer are pooled by powers of two. Larger ones
// have the size that is needed, so that they waste no budget and don't stay in memory.
const (
	minBuffer       = 4 << 10
	maxPooledBuffer = 2 << 20
)

var bodyBuffers [bits.UintSize]sync.Pool // by the bit length of the capacity

// bufferSize returns the capacity of the buffer for n bytes.
func bufferSize(n int) int {
	if n > maxPooledBuffer {
		return n
	}
	return 1 << bits.Len(uint(max(n, minBuffer)-1))
}

// getBuffer returns an empty buffer. size is a result of bufferSize.
func getBuffer(size int) *[]byte {
	if size > maxPooledBuffer {
		return new(make([]byte, 0, size+bodyfilter.SpareBytes))
	}
	if b, ok := bodyBuffers[bits.Len(uint(size))].Get().(*[]byte); ok {
		return b
	}
	return new(make([]byte, 0, size))
}

// uploadRoom returns how much of a buffer an upload may fill. A large buffer keeps a few bytes for
// edits.
func uploadRoom(b []byte) int {
	if cap(b) > maxPooledBuffer {
		return cap(b) - bodyfilter.SpareBytes
	}
	return cap(b)
}

// OnBufferRelease gets each buffer that is released. Tests overwrite it, so that a late read fails.
var OnBufferRelease = func([]byte) {}

func putBuffer(b *[]byte) {
	OnBufferRelease(*b)
	if cap(*b) <= maxPooledBuffer {
		*b = (*b)[:0]
		bodyBuffers[bits.Len(uint(cap(*b)))].Put(b)
	}
}

// Body is one body that is being read or held.
type Body struct {
	bodyfilter.Text // what backends get; in buf unless an edit had to copy it
	// isShared says that an attempt may still read Data, so that an edit has to copy it.
	isShared bool

	// clientModel is the model's name as the client wrote it, if Data has another name at
	// modelSpan.
	clientModel []byte
	modelSpan   [2]int
	usage       bodyEdit
	checksum    uint32 // 0 until Checksum; it outlasts Release

	buf     *[]byte
	Booked  int64 // bytes of the budget for Data
	variant int64 // bytes of the budget for one backend's variant of Data
	working int64 // bytes of the budget for working copies
	budget  *bodyBudget
	// headroom is the part of the budget that the request must leave to more important tenants.
	headroom float64
}

// Release frees the buffer and its share of the budget. The body must not be read afterwards. A
// second call does nothing.
func (u *Body) Release() {
	if u.buf != nil {
		putBuffer(u.buf)
	}
	u.ReleaseCopies()
	u.budget.release(u.Booked + u.variant)
	*u = Body{budget: u.budget, checksum: u.checksum}
}

// BookCopies reserves n bytes for working copies, until ReleaseCopies or the next call of book. It
// returns 503 if there is no capacity in time.
func (u *Body) BookCopies(n int) error {
	if !u.budget.reserveCopies(int64(n)) {
		return u.budget.exhausted()
	}
	u.working = int64(n)
	return nil
}

// ReleaseCopies frees what BookCopies has reserved. A second call does nothing.
func (u *Body) ReleaseCopies() {
	u.budget.releaseCopies(u.working)
	u.working = 0
}

// grow makes room for n bytes in all.
func (u *Body) grow(n int64) error {
	size := bufferSize(int(n))
	if err := u.book(size); err != nil {
		return err
	}
	next := getBuffer(size)
	if u.buf != nil {
		*next = append(*next, *u.buf...)
		putBuffer(u.buf)
	}
	u.buf = next
	return nil
}

// book sets the body's share of the budget to n bytes, or returns 503.
func (u *Body) book(n int) error { return u.resize(&u.Booked, n) }

// BookVariant reserves budget for the body that the next attempt sends, unless that is Data itself.
// It replaces the previous attempt's reservation, or returns 503.
func (u *Body) BookVariant(sent []byte) error {
	if len(sent) == 0 || &sent[0] == &u.Data[0] {
		return u.resize(&u.variant, 0)
	}
	return u.resize(&u.variant, cap(sent))
}

// resize sets one of the body's shares to n bytes, or returns 503.
func (u *Body) resize(share *int64, n int) error {
	u.ReleaseCopies() // otherwise it could wait for its own copies
	if !u.budget.reserve(budgetClaim{bytes: int64(n) - *share, headroom: u.headroom, own: u.Booked + u.variant}) {
		return u.budget.exhausted()
	}
	*share = int64(n)
	return nil
}

// Replace makes b the body, and returns the buffer to its pool.
func (u *Body) Replace(b bodyfilter.Text) error {
	if err := u.book(cap(b.Data)); err != nil {
		return err
	}
	u.Text = b
	u.isShared = false
	if u.buf != nil {
		putBuffer(u.buf)
		u.buf = nil
	}
	return nil
}

// share leaves Data to an attempt that may still read it. It is neither edited in place any more,
// nor returned to the pool.
func (u *Body) share() {
	u.isShared = true
	u.buf = nil
}

// draft begins an edit, which write ends.
func (u *Body) draft() bodyfilter.Draft {
	return bodyfilter.Draft{Text: u.Text, OwnsBuffer: !u.isShared}
}

// write applies a draft's edits. The error is a 503.
func (u *Body) write(d *bodyfilter.Draft) error {
	size := d.CopyBytes()
	if size == 0 {
		d.Write()
		u.Text = d.Text
		return nil
	}
	u.ReleaseCopies() // otherwise it could wait for its own copies
	if err := u.BookCopies(size); err != nil {
		return err
	}
	d.Write()
	return u.Replace(d.Text)
}

// splice puts text in place of a span of the body. The error is a 503.
func (u *Body) splice(span [2]int, text []byte) error {
	d := u.draft()
	d.Replace(cbr.Span{Start: span[0], End: span[1]}, text)
	return u.write(&d)
}

// SetMember sets a field of the body, and replaces any field of that name. The error is an
// *apierror.Error.
func (u *Body) SetMember(m bodyfilter.Member) error {
	d := u.draft()
	if _, err := d.Collect(&bodyfilter.Rules{Set: []bodyfilter.Member{m}}); err != nil {
		return apierror.FromFilter(err)
	}
	return u.write(&d)
}

// ReplaceModel replaces the model's name at span, and changes no other byte. The error is a 503.
func (u *Body) ReplaceModel(span [2]int, name []byte) error {
	u.clientModel = bytes.Clone(u.Data[span[0]:span[1]])
	u.modelSpan = [2]int{span[0], span[0] + len(name)}
	return u.splice(span, name)
}

// RestoreModel undoes AskForUsage and ReplaceModel, so that the body can be parsed for another
// model. The error is a 503.
func (u *Body) RestoreModel() error {
	u.share()
	if err := u.RestoreStreamOptions(); err != nil {
		return err
	}
	name := u.clientModel
	if name == nil {
		return nil
	}
	u.clientModel = nil
	return u.splice(u.modelSpan, name)
}

// BookSubrequests reserves n further bytes of the budget for the subrequests of a disaggregated
// request, until release, which is never nil. The error is a 503.
func (u *Body) BookSubrequests(n int) (release func(), err error) {
	copies := &Body{budget: u.budget, headroom: u.headroom}
	return copies.Release, copies.book(n)
}

// maxCopyWait bounds a wait for other requests' working copies. Those last milliseconds, or up to
// 2 s while the model lists are read for an unknown name.
const maxCopyWait = 5 * time.Second

// bodyBudget bounds the bytes that bodies and their copies take together.
//
// A body is held until its response begins, so one that does not fit is rejected. A working copy
// lasts only while a body is parsed or edited, so a request that lacks capacity only because of
// working copies waits for them. The working copies of one request at a time may exceed the limit:
// otherwise a budget that is full of bodies could parse none of them.
type bodyBudget struct {
	limit int64
	used  atomic.Int64 // written under mu

	mu      sync.Mutex
	working int64         // the part of used that working copies take
	freed   chan struct{} // closed when working copies are released; nil while nothing waits
}

// budgetClaim asks for capacity in a bodyBudget.
type budgetClaim struct {
	bytes   int64
	working bool // for working copies
	// headroom is the part of the limit that must stay free, unless the budget holds nothing but
	// the request's own bytes. So a body of any permitted size can pass.
	headroom float64
	own      int64
}

// reserve reserves bytes of a body, and reports whether there was capacity. Negative bytes are
// freed.
func (b *bodyBudget) reserve(want budgetClaim) bool { return want.bytes == 0 || b.awaitRoom(want) }

// release frees what reserve has reserved.
func (b *bodyBudget) release(n int64) { b.reserve(budgetClaim{bytes: -n}) }

// reserveCopies reserves n bytes of working copies, and reports whether there was capacity within
// maxCopyWait.
func (b *bodyBudget) reserveCopies(n int64) bool {
	return b.awaitRoom(budgetClaim{bytes: n, working: true})
}

// releaseCopies frees what reserveCopies has reserved.
func (b *bodyBudget) releaseCopies(n int64) {
	if n == 0 {
		return
	}
	b.mu.Lock()
	defer b.mu.Unlock()
	b.used.Add(-n)
	b.working -= n
	if b.freed != nil {
		close(b.freed)
		b.freed = nil
	}
}

func (b *bodyBudget) awaitRoom(want budgetClaim) bool {
	booked, freed := b.tryReserve(want)
	if freed == nil {
		return booked
	}
	for timeout := time.After(maxCopyWait); freed != nil; booked, freed = b.tryReserve(want) {
		select {
		case <-freed:
		case <-timeout:
			return false
		}
	}
	return booked
}

// tryReserve makes a reservation. If only working copies are in the way, it returns a channel to
// wait on.
func (b *bodyBudget) tryReserve(want budgetClaim) (booked bool, freed <-chan struct{}) {
	b.mu.Lock()
	defer b.mu.Unlock()
	n, working := want.bytes, want.working
	excess := b.used.Load() + n - b.limit
	if b.used.Load() > want.own {
		excess += int64(want.headroom * float64(b.limit))
	}
	switch {
	case excess <= 0, n < 0, working && b.working == 0:
		b.used.Add(n)
		if working {
			b.working += n
		}
		return true, nil
	case !working && excess > b.working:
		return false, nil
	case b.freed == nil:
		b.freed = make(chan struct{})
	}
	return false, b.freed
}

// exhausted is the client's error when the budget is used up.
func (b *bodyBudget) exhausted() error {
	return apierror.Unavailable("gateway_busy", fmt.Sprintf("The gateway already has %d bytes of request bodies in memory, and has no capacity for this one. Try again shortly.", b.used.Load()))
}

// Checksum is the same for all repeats of a body, whichever model and engine it was edited for. Its
// first call must come before Release. A client can forge it, so compare only the bodies of one
// tenant.
func (u *Body) Checksum() uint32 {
	if u.checksum != 0 {
		return u.checksum
	}
	table := crc32.MakeTable(crc32.Castagnoli) // the CPU computes this one in hardware
	for _, part := range u.clientParts() {
		for len(part) > 0 {
			var piece []byte
			piece, part = u.cutAtBoundary(part)
			u.checksum = crc32.Update(u.checksum, table, piece)
		}
	}
	return u.checksum
}

// clientParts returns the pieces of the body as it was before ReplaceModel and AskForUsage. It
// copies no byte.
func (u *Body) clientParts() [][]byte {
	edits := []bodyEdit{u.usage, {}}
	if u.clientModel != nil {
		shift := 0
		if u.usage.span[0] < u.modelSpan[0] {
			shift = u.usage.span[1] - u.usage.span[0] - len(u.usage.replaced)
		}
		edits[1] = bodyEdit{span: [2]int{u.modelSpan[0] + shift, u.modelSpan[1] + shift}, replaced: u.clientModel}
	}
	slices.SortFunc(edits, func(a, b bodyEdit) int { return a.span[0] - b.span[0] })
	first, second := edits[0], edits[1]
	return [][]byte{u.Data[:first.span[0]], first.replaced, u.Data[first.span[1]:second.span[0]], second.replaced, u.Data[second.span[1]:]}
}

// cutAtBoundary splits a part of a multipart form around its next boundary, which clients generate
// again for each try. A part of any other body stays whole.
func (u *Body) cutAtBoundary(part []byte) (before, after []byte) {
	if !bytes.HasPrefix(u.Data, []byte("--")) {
		return part, nil
	}
	boundary, _, _ := bytes.Cut(u.Data, []byte("\r\n"))
	before, after, _ = bytes.Cut(part, boundary)
	return before, after
}

// usageMember asks an engine for a stream's usage. It goes before the brace that ends a body.
var usageMember = []byte(`,"stream_options":{"include_usage":true}`)

// maxStreamOptions bounds a client's own stream_options that are rewritten, in bytes.
const maxStreamOptions = 1 << 10

// bodyEdit is one change of a body. The zero value is no change.
type bodyEdit struct {
	span     [2]int // the position of the gateway's text
	replaced []byte // the client's text in that place
}

// AskForUsage sets stream_options.include_usage in a body that has been parsed, and reports whether
// it could. hasOptions says that the body has stream_options. The body is changed in its own
// buffer, unless that is full, or wasSent says that an attempt may still read it.
func (u *Body) AskForUsage(hasOptions, wasSent bool) bool {
	if u.usage.span[1] > 0 {
		return true
	}
	end := bytes.LastIndexByte(u.Data, '}')
	span, text := [2]int{end, end}, usageMember
	if hasOptions {
		span, text = rewriteStreamOptions(u.Text)
	}
	if text == nil {
		return false
	}
	edit := bodyEdit{span: [2]int{span[0], span[0] + len(text)}, replaced: bytes.Clone(u.Data[span[0]:span[1]])}
	if wasSent {
		u.share()
	}
	if u.splice(span, text) != nil {
		return false
	}
	u.usage = edit
	return true
}

// RestoreStreamOptions undoes AskForUsage, for an engine that may not accept it. The error is a
// 503.
func (u *Body) RestoreStreamOptions() error {
	if u.usage.span[1] == 0 {
		return nil
	}
	u.share()
	if err := u.splice(u.usage.span, u.usage.replaced); err != nil {
		return err
	}
	u.usage = bodyEdit{}
	return nil
}

// rewriteStreamOptions returns the position of a body's stream_options, and their text with
// include_usage. The text is nil if they are malformed, which the engine has to judge, or if
// include_usage would switch on counts in every event.
func rewriteStreamOptions(body bodyfilter.Text) (span [2]int, text []byte) {
	values, _ := body.Find("stream_options") // the body has been parsed
	var options map[string]json.RawMessage
	if len(values) != 1 || len(values[0]) > maxStreamOptions || json.Unmarshal(values[0], &options) != nil {
		return span, nil
	}
	if !isOff(options["include_usage"]) || !isOff(options["continuous_usage_stats"]) {
		return span, nil
	}
	if options == nil {
		options = make(map[string]json.RawMessage)
	}
	options["include_usage"] = json.RawMessage("true")
	text, _ = json.Marshal(options) // it was JSON before
	at := body.SpanOf(values[0])
	return [2]int{at.Start, at.End}, text
}

func isOff(value json.RawMessage) bool {
	return value == nil || string(value) == "false" || string(value) == "null"
}
