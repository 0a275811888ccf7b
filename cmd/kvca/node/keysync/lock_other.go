//go:build !unix

package keysync

import "os"

func isLockedByOther(*os.File) bool { return false }
