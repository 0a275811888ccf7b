// Package roomstest checks that the source tree matches the diagram in docs/dev/architecture.md:
// its packages, and the direction of imports. It also checks that a package is explained in its
// package comment, and not at the top of each file. It has only tests.
package roomstest
