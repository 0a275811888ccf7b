package main

import (
	"fmt"
	"io"
	"time"

	"kvca/proxy"
)

// writeSessions prints how many sessions run and wait.
func writeSessions(w io.Writer, s *proxy.SessionsStatus) {
	seconds := func(s float64) time.Duration { return time.Duration(s * float64(time.Second)) }
	if s.WaitS > 0 && len(s.Models) > 0 {
		fmt.Fprintln(w, "\nSESSIONS OF\tRUNNING\tWAITING\tLONGEST WAIT\tLIMIT\tRECOMPUTED")
		for _, m := range s.Models {
			fmt.Fprintf(w, "%s\t%d\t%d\t%v\t%v\t%.0f%%\n",
				m.Model, m.Running, m.Waiting, seconds(m.LongestWaitS).Round(100*time.Millisecond), seconds(s.WaitS), 100*m.Recomputed)
		}
	}
}
