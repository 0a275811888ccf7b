// Package memfiles has files in memory, which a node reads in place of those on disk. Only a test that runs whole
// nodes in virtual time writes any: there a system call lets other goroutines overtake the caller, so that a run
// could not be repeated.
package memfiles

import (
	"io/fs"
	"path"
	"sync"
	"time"
)

// files has a *file for each path.
var files sync.Map

// Write makes or replaces a file, in one step and for the rest of the process.
func Write(name, content string) { files.Store(name, &file{name: name, content: content}) }

// Read returns a file's content. found is false if no file of that path is in memory.
func Read(name string) (content string, found bool) {
	f, found := files.Load(name)
	if !found {
		return "", false
	}
	return f.(*file).content, true
}

// Stat describes a file in memory, or else asks onDisk, which is os.Stat. Two descriptions of a file in memory are
// equal by == unless it was written between them.
func Stat(onDisk func(string) (fs.FileInfo, error), name string) (fs.FileInfo, error) {
	if f, found := files.Load(name); found {
		return f.(*file), nil
	}
	return onDisk(name)
}

// file is one version of a file, and its fs.FileInfo.
type file struct{ name, content string }

func (f *file) Name() string     { return path.Base(f.name) }
func (f *file) Size() int64      { return int64(len(f.content)) }
func (*file) Mode() fs.FileMode  { return 0o600 }
func (*file) ModTime() time.Time { return time.Time{} }
func (*file) IsDir() bool        { return false }
func (*file) Sys() any           { return nil }
