// Package accounttest checks the gateway's breakdown of prompt tokens (cached, evicted, or cached
// on another engine), and the advice based on it, against the engines' ground truth. It has only
// tests.
//
// A seed draws one or two applications, whose prompts have prose, code, JSON or images, and a fleet
// with one or three nodes. Real nodes route that traffic in virtual time. The fake engines tokenize
// unevenly, as real ones do, and count the true cause of each cache miss. Where GET /cache
// recommends a remedy, the same traffic is run again with that remedy. The bounds are:
//   - If nothing was evicted, at most 2 % of the tokens are reported as evicted, and more engines
//     are never recommended.
//   - If over 10 % were evicted, the breakdown is within 5 percentage points in 19 of 20 draws.
//   - A remedy raises the hit rate in 19 of 20 draws.
//
// make studies runs a few fixed seeds. This command runs 200, and prints a line for each:
//
//	KVCATEST_STUDIES=1 go test ./cmd/kvca/test/accounttest -run Study -v -seed 1001 -seeds 200
package accounttest
