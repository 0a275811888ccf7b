package proxy

import (
	"strings"
	"testing"
	"time"

	"kvca/proxy/internal/finding"
)

func TestMissesThatATemplateCausesAreNamed(t *testing.T) {
	for role, cure := range map[string]string{"system": "mid_conv_system", "developer": "mid_conv_system", "user": "preserve_thinking"} {
		inDiagnosedFleet(t, role, func(d *diagnosed) {
			d.add("a", delayed(time.Second, reporting(0.1)))
			messages := `{"role":"user","content":"` + strings.Repeat("task ", 4000) + `"}`
			for range 8 {
				d.want(d.ask(chatPath, `{"model":"m","messages":[`+messages+`]}`), 200)
				messages += `,{"role":"assistant","content":"call"},{"role":"tool","content":"result"},{"role":"` + role + `","content":"go on"}`
			}
			d.wantOnly(finding.ChangingPrompt, "m", cure)
		})
	}
}
