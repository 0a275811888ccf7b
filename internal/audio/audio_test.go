package audio

import (
	"os"
	"path/filepath"
	"testing"
	"time"
)

// recordings returns the files in testdata by name. Each is a 2 s tone encoded by FFmpeg.
func recordings(t testing.TB) map[string][]byte {
	names, _ := filepath.Glob("testdata/*")
	files := make(map[string][]byte)
	for _, name := range names {
		data, err := os.ReadFile(name)
		if err != nil {
			t.Fatal(err)
		}
		files[name] = data
	}
	if len(files) == 0 {
		t.Fatal("testdata is empty")
	}
	return files
}

func TestEachFormatHasItsDuration(t *testing.T) {
	for name, data := range recordings(t) {
		if got := Duration(data); (got - 2*time.Second).Abs() > 250*time.Millisecond { // encoders add padding
			t.Errorf("%s plays for %v, want 2s", name, got)
		}
	}
}

func FuzzDurationIsPlausibleForTheFilesSize(f *testing.F) {
	for _, data := range recordings(f) {
		for _, size := range []int{5, 30, 60, 300, len(data)} {
			f.Add(data[:min(size, len(data))])
		}
	}
	f.Fuzz(func(t *testing.T, data []byte) {
		if got := Duration(data); got < 0 || got.Seconds() > float64(len(data))/minByteRate {
			t.Errorf("%d bytes play for %v", len(data), got)
		}
	})
}
