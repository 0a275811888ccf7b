package main

// intended lists every difference from a release that is meant. Remove the entries of a release once nothing is compared with it.
var intended = []*change{}

// is accepts one value, where "" stands for an absent one.
func is(value string) func(difference) bool {
	return func(d difference) bool { return d.current == value }
}
