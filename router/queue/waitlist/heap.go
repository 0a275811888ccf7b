package waitlist

// order defines how the items of a heap compare, and where each item stores its position.
type order[T any] interface {
	before(a, b T) bool
	position(item T) *int
}

// heap is a binary heap that can remove any of its items. Item 0 is the first.
type heap[T any, O order[T]] []T

func (h *heap[T, O]) push(item T) {
	*h = append(*h, item)
	h.place(item, len(*h)-1)
}

func (h *heap[T, O]) remove(item T) {
	var o O
	h.removeAt(*o.position(item))
}

func (h *heap[T, O]) pop() T {
	first := (*h)[0]
	h.removeAt(0)
	return first
}

func (h *heap[T, O]) removeAt(i int) {
	var none T
	end := len(*h) - 1
	last := (*h)[end]
	(*h)[end] = none
	*h = (*h)[:end]
	if i < end {
		h.place(last, i)
	}
}

// fix restores the order after item has changed.
func (h heap[T, O]) fix(item T) {
	var o O
	h.place(item, *o.position(item))
}

// place sifts item up or down from position i, which must be vacant.
func (h heap[T, O]) place(item T, i int) {
	var o O
	for i > 0 && o.before(item, h[(i-1)/2]) {
		h.set(i, h[(i-1)/2])
		i = (i - 1) / 2
	}
	for child := 2*i + 1; child < len(h); child = 2*i + 1 {
		if child+1 < len(h) && o.before(h[child+1], h[child]) {
			child++
		}
		if !o.before(h[child], item) {
			break
		}
		h.set(i, h[child])
		i = child
	}
	h.set(i, item)
}

func (h heap[T, O]) set(i int, item T) {
	var o O
	h[i] = item
	*o.position(item) = i
}

// children returns the items below position i.
func (h heap[T, O]) children(i int) []T { return h[min(2*i+1, len(h)):min(2*i+3, len(h))] }
