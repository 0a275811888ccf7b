package clusterstatus

import (
	"testing"

	"kvca/router"
	"kvca/router/place"
)

func TestLongerSessionWaitIsAdvisedIfQueueingPaysOrIsActive(t *testing.T) {
	for _, isActive := range []bool{false, true} {
		for _, pays := range []bool{false, true} {
			advice := AdviceToHoldMore(router.AutoSessionWait, 0, place.Turns{Active: isActive, DurationHoldsMore: true}, pays)
			if (advice != "") != (isActive || pays) {
				t.Errorf("turns are taken: %t, holding pays: %t, but the advice is %q", isActive, pays, advice)
			}
		}
	}
}
