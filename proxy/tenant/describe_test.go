package tenant

import (
	"reflect"
	"testing"

	"kvca/cmd/kvca/test/simtest"
)

func TestReloadAndDescriptionCoverEachFieldOfATenant(t *testing.T) {
	var plain Tenant
	for field, changed := range simtest.WithEachFieldSet[Tenant](t) {
		if field != "Name" && len(changed.changedFields(&plain)) == 0 {
			t.Errorf("changedFields omits %s, so the log of a reload would not name it", field)
		}
		if reflect.DeepEqual(changed.describe(nil), plain.describe(nil)) {
			t.Errorf("describe omits %s, so kvca config running would not show it", field)
		}
	}
}
