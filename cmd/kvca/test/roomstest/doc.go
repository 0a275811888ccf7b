// Package roomstest holds the tree to the picture in docs/architecture.md: its rooms, and the direction of imports. It has only tests.
package roomstest
