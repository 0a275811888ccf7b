package dashboard

import "testing"

// RealNode starts a node that has served requests, and returns the address of its admin API. The
// proxy imports this package, so the external test package sets this variable.
var RealNode func(t *testing.T) (admin string)
