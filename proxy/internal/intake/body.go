package intake

import (
	"bytes"
	"math/bits"
	"sync"
)

// A request's body is held whole: it is hashed before it is sent, and it may be sent again. Buffers
// from minBuffer to maxPooledBuffer are pooled by powers of two. Larger ones have the size that is
// needed, so that they waste no budget and don't stay in memory.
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
		return new(make([]byte, 0, size+len(usageMember)))
	}
	if b, ok := bodyBuffers[bits.Len(uint(size))].Get().(*[]byte); ok {
		return b
	}
	return new(make([]byte, 0, size))
}

// uploadRoom returns how much of a buffer an upload may fill. A large buffer keeps a few bytes for AskForUsage.
func uploadRoom(b []byte) int {
	if cap(b) > maxPooledBuffer {
		return cap(b) - len(usageMember)
	}
	return cap(b)
}

// OnBufferRelease gets each buffer that is given up. Tests overwrite it, so that a late read fails.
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
	Data []byte // what backends get; in buf unless it was edited

	// clientModel is the model's name as the client wrote it, if Data has another one at modelSpan.
	clientModel []byte
	modelSpan   [2]int
	usage       bodyEdit
	checksum    uint32 // 0 until Checksum; it outlasts Release

	buf     *[]byte
	Booked  int64 // bytes of the budget for Data
	variant int64 // and for the form of it that one backend gets
	working int64 // and for working copies
	budget  *bodyBudget
	// headroom is the part of the budget that it must leave to more important tenants.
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

// BookCopies books n bytes for working copies, until ReleaseCopies or the next book. It returns 503 if
// there is no room in time.
func (u *Body) BookCopies(n int) error {
	if !u.budget.reserveCopies(int64(n)) {
		return u.budget.exhausted()
	}
	u.working = int64(n)
	return nil
}

// ReleaseCopies ends what BookCopies has booked. A second call does nothing.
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

// BookVariant books the body that the next attempt sends, unless that is Data itself. It replaces the booking
// of the attempt before, or returns 503.
func (u *Body) BookVariant(sent []byte) error {
	if len(sent) == 0 || &sent[0] == &u.Data[0] {
		return u.resize(&u.variant, 0)
	}
	return u.resize(&u.variant, cap(sent))
}

// resize sets one of the body's shares to n bytes, or returns 503.
func (u *Body) resize(share *int64, n int) error {
	u.ReleaseCopies() // or it could wait for its own
	if !u.budget.reserve(budgetClaim{bytes: int64(n) - *share, headroom: u.headroom, own: u.Booked + u.variant}) {
		return u.budget.exhausted()
	}
	*share = int64(n)
	return nil
}

// Replace makes b the body, and returns the buffer to its pool.
func (u *Body) Replace(b []byte) error {
	if err := u.book(cap(b)); err != nil {
		return err
	}
	u.Data = b
	if u.buf != nil {
		putBuffer(u.buf)
		u.buf = nil
	}
	return nil
}

// splice puts text in place of a span of the body. The error is a 503.
func (u *Body) splice(span [2]int, text []byte) error {
	size := len(u.Data) - (span[1] - span[0]) + len(text)
	if err := u.BookCopies(size); err != nil {
		return err
	}
	edited := append(make([]byte, 0, size+len(usageMember)), u.Data[:span[0]]...)
	edited = append(edited, text...)
	return u.Replace(append(edited, u.Data[span[1]:]...))
}

// ReplaceModel replaces the model's name at span, and changes no other byte. The error is a 503.
func (u *Body) ReplaceModel(span [2]int, name []byte) error {
	u.clientModel = bytes.Clone(u.Data[span[0]:span[1]])
	u.modelSpan = [2]int{span[0], span[0] + len(name)}
	return u.splice(span, name)
}

// RestoreModel undoes AskForUsage and ReplaceModel, so that the body can be parsed for another model. The error is a 503.
func (u *Body) RestoreModel() error {
	u.buf = nil // an attempt may still read it, so it must not return to the pool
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

// BookLegs books n further bytes of the budget for the legs of a split request, until release, which is never nil. The error is a 503.
func (u *Body) BookLegs(n int) (release func(), err error) {
	legs := &Body{budget: u.budget, headroom: u.headroom}
	return legs.Release, legs.book(n)
}
