// Package roomstest holds the tree to the picture in docs/dev/architecture.md: its packages, and
// the direction of imports. It also checks that a package explains itself in its package comment,
// and not at the top of each file. It has only tests.
package roomstest
