package answer

import "testing"

func TestBackgroundIsReadFromTheBody(t *testing.T) {
	for body, want := range map[string]bool{
		`{"background":true}`: true, `{"a":{"background":false},"background" : true}`: true,
		`{"background":false}`: false, `{"input":"\"background\":true"}`: false, `{}`: false, `{"background"`: false,
	} {
		if inBackground([]byte(body)) != want {
			t.Errorf("%s: %v", body, !want)
		}
	}
}
