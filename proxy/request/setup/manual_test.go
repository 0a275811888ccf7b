package setup

import (
	"os"
	"regexp"
	"strings"
	"testing"
)

// withChoices matches a path such as /v1/audio/{speech,translations}.
var withChoices = regexp.MustCompile(`(/[\w/]*)\{([\w,]+)\}(\w*)`)

func TestManualNamesEachPath(t *testing.T) {
	var text string
	for _, page := range []string{"docs/api.md", "docs/training.md", "docs/replace-a-router.md"} {
		content, err := os.ReadFile("../../../" + page)
		if err != nil {
			t.Fatal(err)
		}
		text += string(content)
	}
	for _, m := range withChoices.FindAllStringSubmatch(text, -1) {
		for choice := range strings.SplitSeq(m[2], ",") {
			text += "`" + m[1] + choice + m[3] + "`"
		}
	}
	for path := range endpoints {
		if !regexp.MustCompile("[` ]" + regexp.QuoteMeta(path) + "[`?]").MatchString(text) {
			t.Errorf("the manual does not name the path %s", path)
		}
	}
}
