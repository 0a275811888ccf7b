#include "textflag.h"

// func copyPlainAVX512(dst, src *byte, n int) (read, written int, high uint64)
//
// Each step takes 64 bytes and all their escapes without a branch. The byte that an escape stands
// for replaces its backslash, and the byte behind that is dropped.
TEXT ·copyPlainAVX512(SB), NOSPLIT, $0-48
	MOVQ         dst+0(FP), DI
	MOVQ         src+8(FP), SI
	MOVQ         n+16(FP), CX
	LEAQ         -65(SI)(CX*1), CX     // the last place for a step and one byte behind it
	MOVL         $0x22, AX
	VPBROADCASTB AX, Z1                // quotes
	MOVL         $0x5c, AX
	VPBROADCASTB AX, Z2                // backslashes
	MOVL         $0x20, AX
	VPBROADCASTB AX, Z3                // spaces
	VMOVDQU8     ·unescaped+0(SB), Z4
	VMOVDQU8     ·unescaped+64(SB), Z5
	VPXORQ       Z7, Z7, Z7            // all bytes seen, ored
	MOVQ         $0xaaaaaaaaaaaaaaaa, R8 // the odd positions
	XORQ         R9, R9                // 1 if the step before ended inside an escape

step:
	VMOVDQU8 (SI), Z0
	VMOVDQU8 1(SI), Z6
	VPORQ    Z0, Z7, Z7
	VPCMPEQB Z0, Z2, K1
	KMOVQ    K1, AX

	// In a run of backslashes every second one opens an escape. Subtracting the run from itself,
	// shifted and laid over the odd positions, flips that pattern for runs that start on an even one.
	ANDNQ AX, R9, AX
	LEAQ  (AX)(AX*1), BX
	ORQ   R8, BX
	SUBQ  AX, BX
	XORQ  R8, BX
	ANDQ  AX, BX                       // backslashes that open an escape
	LEAQ  (R9)(BX*2), R10
	NOTQ  R10                          // bytes to keep: all but the second ones of escapes
	KMOVQ BX, K1
	KMOVQ R10, K2

	// K3 gets the places to stop at: a quote, a control character, an escape that is not in the table.
	VPCMPEQB  Z0, Z1, K2, K3
	VPCMPUB   $1, Z3, Z0, K2, K4
	KORQ      K4, K3, K3
	VPMOVB2M  Z6, K4                   // the lookup ignores the high bit
	VPERMI2B  Z5, Z4, Z6
	VPTESTNMB Z6, Z6, K5
	KORQ      K5, K4, K4
	KANDQ     K1, K4, K4
	KORQ      K4, K3, K3

	VMOVDQU8      Z6, K1, Z0
	VPCOMPRESSB   Z0, K2, Z0
	VMOVDQU8      Z0, (DI)
	KORTESTQ      K3, K3
	JNZ           stop

	POPCNTQ R10, AX
	ADDQ    AX, DI
	ADDQ    $64, SI
	SHRQ    $63, BX
	MOVQ    BX, R9
	CMPQ    SI, CX
	JLS     step
	ADDQ    R9, SI
	JMP     done

stop:
	KMOVQ   K3, AX
	TZCNTQ  AX, AX
	ADDQ    AX, SI
	BZHIQ   AX, R10, R10
	POPCNTQ R10, AX
	ADDQ    AX, DI

done:
	VPMOVB2M Z7, K1
	KMOVQ    K1, AX
	VZEROUPPER
	SUBQ     src+8(FP), SI
	MOVQ     SI, read+24(FP)
	SUBQ     dst+0(FP), DI
	MOVQ     DI, written+32(FP)
	MOVQ     AX, high+40(FP)
	RET
