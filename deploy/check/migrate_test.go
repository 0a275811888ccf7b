package check

import (
	"regexp"
	"strings"
	"testing"

	"sigs.k8s.io/yaml"
)

func TestValuesForProductionStackWithAnAPIKeyRender(t *testing.T) {
	_, section, _ := strings.Cut(string(read(t, "../../docs/replace-a-router.md")), "\n## From production-stack\n")
	section, _, _ = strings.Cut(section, "\n## ")
	var text string
	for _, block := range regexp.MustCompile("(?s)```yaml\n(.*?) *```").FindAllStringSubmatch(section, -1) {
		text += block[1]
	}
	var values map[string]any
	if err := yaml.Unmarshal([]byte(text), &values); err != nil {
		t.Fatal(err)
	}
	rendered, _, err := Chart(chartDir, values)
	if err != nil {
		t.Fatal(err)
	}
	for _, want := range []string{"-engine-service:8000?api_key_file=/etc/kvca/engines/vllmApiKey", "mountPath: /etc/kvca/engines", `namespace: "models"`} {
		if !strings.Contains(string(rendered), want) {
			t.Errorf("the chart lacks %q", want)
		}
	}
}
