//go:build !unix

package statedir

import "os"

func isLockedByOther(*os.File) bool { return false }
