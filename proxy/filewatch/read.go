// Package filewatch reads files with a size limit and notices when they change.
//
// It polls, because Kubernetes replaces a mounted file by swapping a link above it. A
// change counts only once the files have stopped changing, since half a file can look like
// a whole one. A [Watcher] compares contents and suits small files such as secrets. A
// [Stamp] compares metadata and suits files that are too large or too many to read at every
// poll.
package filewatch

import (
	"errors"
	"fmt"
	"io"
	"io/fs"
	"os"
	"strings"

	"kvca/internal/memfiles"
)

// Read returns a file's content, or an error if it has more than maxBytes.
func Read(path string, maxBytes int64) ([]byte, error) {
	f, err := open(path)
	if err != nil {
		return nil, err
	}
	defer f.Close()
	content, err := io.ReadAll(io.LimitReader(f, maxBytes+1))
	if int64(len(content)) > maxBytes {
		return nil, fmt.Errorf("%s is longer than %d bytes: want a smaller file", path, maxBytes)
	}
	return content, err
}

func open(path string) (io.ReadCloser, error) {
	if content, found := memfiles.Read(path); found {
		return io.NopCloser(strings.NewReader(content)), nil
	}
	return os.Open(path)
}

// ReadSetting is Read for a message that names the file already: its error continues the
// sentence, as in `"a.key" can't be read`.
func ReadSetting(path string, maxBytes int64) ([]byte, error) {
	content, err := Read(path, maxBytes)
	if _, unreadable := errors.AsType[*fs.PathError](err); unreadable {
		return nil, fmt.Errorf("can't be read (%w): want a readable file", err)
	} else if err != nil {
		return nil, fmt.Errorf("is longer than %d bytes: want a smaller file", maxBytes)
	}
	return content, nil
}
