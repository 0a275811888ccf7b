package node

import (
	"testing"

	"kvca/bench/simtest"
)

func TestMain(m *testing.M) { simtest.RunAndCheckLeaks(m) }
