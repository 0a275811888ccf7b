package filewatch

import (
	"testing"

	"kvca/internal/memfiles"
)

func TestFileInMemoryIsReadAndFollowed(t *testing.T) {
	const path = "/in-memory/keys.yaml"
	memfiles.Write(path, "one")
	before := StampOf(path)
	if !before.Equal(StampOf(path)) {
		t.Error("the stamp has changed without a write")
	}
	memfiles.Write(path, "two")
	if before.Equal(StampOf(path)) {
		t.Error("a write of the same length has not changed the stamp")
	}
	if content, err := Read(path, 3); string(content) != "two" || err != nil {
		t.Errorf("Read: %q, %v, want two", content, err)
	}
	if _, err := Read(path, 2); err == nil {
		t.Error("Read takes 3 bytes with a limit of 2")
	}
}
