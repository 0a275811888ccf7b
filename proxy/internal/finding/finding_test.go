package finding

import (
	"strings"
	"testing"
	"time"

	"kvca/proxy/backend"
)

func TestConnectionLimitAdvisesAutoOnlyWhereItIsOff(t *testing.T) {
	waiting := Backend{Status: &backend.Status{ID: "a", WaitingForConnection: 3, ConnectionWaitsLasted: time.Minute}}
	for _, isAuto := range []bool{false, true} {
		found := connectionLimits(&Fleet{Backends: []Backend{waiting}, IsAuto: isAuto})
		if len(found) != 1 || strings.Contains(found[0].Advice, "--max-active auto") == isAuto {
			t.Errorf("with auto %v the findings are %+v", isAuto, found)
		}
	}
}
