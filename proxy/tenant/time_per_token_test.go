package tenant

import (
	"strings"
	"testing"
	"time"
)

func TestTimePerTokenIsReloadedUnlessItIsFaulty(t *testing.T) {
	file := func(setting string) string {
		return withKeys("tenants:\n- name: chat\n  keys: [$k1]\n  " + setting + "\n")
	}
	d, log := openLogged(t, file(""))
	const changed, refused = "chat: time_per_token", "want a duration from 1ms to 10s, such as 80ms"
	for _, step := range []struct {
		setting           string
		want              time.Duration
		described, logged string
	}{
		{"time_per_token: 80ms", 80 * time.Millisecond, "80ms", changed},
		{"time_per_token: 40", 80 * time.Millisecond, "80ms", refused},
		{"time_per_token: 0s", 80 * time.Millisecond, "80ms", refused},
		{"time_per_token: 80m", 80 * time.Millisecond, "80ms", refused},
		{"", 0, "", changed},
	} {
		rewrite(t, d.path, file(step.setting))
		if err := d.Reload(); err != nil {
			t.Fatal(err)
		}
		got, described, logged := d.Roster().Named("chat").TimePerToken, d.Describe(nil)[0].TimePerToken, log.take()
		if got != step.want || described != step.described || !strings.Contains(logged, step.logged) {
			t.Errorf("%q: got %v, described as %q, logged %s", step.setting, got, described, logged)
		}
	}
}
