#include "textflag.h"

// func prefetchTwoLines(p unsafe.Pointer)
TEXT ·prefetchTwoLines(SB), NOSPLIT, $0-8
	MOVQ       p+0(FP), AX
	PREFETCHT0 (AX)
	PREFETCHT0 64(AX)
	RET
