package state

// Wake leaves a wake-up call in a channel with a buffer of one. It never blocks: a call that is
// pending already stands for this one too.
func Wake(c chan<- struct{}) {
	select {
	case c <- struct{}{}:
	default:
	}
}
