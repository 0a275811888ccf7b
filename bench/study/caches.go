package study

import (
	"fmt"

	"kvca/bench/sim"
)

const (
	tiersIntro = `Each engine has a CPU tier of four times its GPU cache, unless the row says otherwise. KVCA is told
what vLLM tells: the GPU's size, and that there is a tier. No policy has KV events.`
	slotsIntro = `Each engine has slots of one prompt each, which it chooses as llama.cpp does. With one slot and no
saved prompts it stands for Ollama.`
)

func cpuTier(times float64) func(*setup) { return func(s *setup) { s.CPUTier = times } }

func noCachedTokens(s *setup) { s.NoCachedTokens = true }
func untoldTier(s *setup)     { s.Mirror = sim.GPUOnly }

func tiers(c *comparisons) {
	inOrder := place{"agent-in-order", "70b"}
	usual, overload := inOrder.play(45, 4000), inOrder.play(80, 6000)
	for _, s := range []setup{usual, overload, conversations.play(1.15, 0)} {
		c.add("from no tier to a tier", s, s.with(cpuTier(4)))
		c.againstBest("", s.with(cpuTier(4)))
	}
	for _, times := range []float64{1.5, 4, 10} {
		s := overload.with(cpuTier(times))
		c.add(fmt.Sprintf("%g times: answers have no cached tokens", times), s, s.with(noCachedTokens))
	}
	s := overload.with(cpuTier(4))
	c.add("metrics tell of no tier", s, s.with(untoldTier))
	c.add("the same on eight nodes", s, s.with(untoldTier, eightNodes))
}

func slotSetups() (setups []setup) {
	for _, workload := range []string{"chats-1", "chats-20"} {
		one, four := place{workload, "70b"}.play(0.15, 0), place{workload, "70b"}.play(0.6, 0).with(cpuTier(0.1))
		one.Slots = 1
		four.Slots = 4
		setups = append(setups, one, four)
	}
	return setups
}

func slots(c *comparisons) {
	names := map[int]string{1: "1 slot: ", 4: "4 slots and saved prompts: "}
	for _, s := range slotSetups() {
		c.againstBest(names[s.Slots], s)
	}
}
