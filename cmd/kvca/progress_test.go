package main

import (
	"testing"
	"time"

	"kvca/bench/simtest"
)

func TestOnlyLongWorkShowsProgress(t *testing.T) {
	simtest.Test(t, func(t *testing.T) {
		for work, want := range map[time.Duration]string{5 * time.Second: "", 25 * time.Second: "10s: busy\n20s: busy\n"} {
			var out simtest.Log
			stop := showProgress(&out, func() string { return "busy" })
			time.Sleep(work)
			stop()
			if out.String() != want {
				t.Errorf("%v of work shows %q, want %q", work, out.String(), want)
			}
		}
	})
}
