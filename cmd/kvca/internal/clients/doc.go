// Package clients tests a whole node with the vendors' Go clients. It has only tests, and stands apart because
// those libraries take minutes to compile.
package clients
