package cbr

import (
	"testing"

	"kvca/cmd/kvca/test/simtest/longtest"
)

// The other tests run the widest instructions that the processor has.
func TestOlderProcessorsDecodeAlike(t *testing.T) {
	longtest.SkipIfShort(t)
	longtest.SkipIfRaced(t)
	defer func(avx2, avx512 bool) { hasAVX2, hasAVX512 = avx2, avx512 }(hasAVX2, hasAVX512)
	for name, avx2 := range map[string]bool{"without AVX-512": hasAVX2, "without AVX2": false} {
		hasAVX2, hasAVX512 = avx2, false
		t.Run(name, func(t *testing.T) {
			TestBothCopiesStopAtTheSameByte(t)
			TestEscapesAreDecodedWhereverTheyStand(t)
			TestDenseEscapesAreJudgedAsEncodingJSONJudgesThem(t)
		})
	}
}
