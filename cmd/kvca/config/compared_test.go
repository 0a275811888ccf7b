package config

import (
	"slices"
	"testing"
)

func TestListsOfOptionsThatAreNotComparedNameRealOnes(t *testing.T) {
	for _, name := range slices.Concat(perNode, comparedApart) {
		if !slices.ContainsFunc(Options(), func(o *Option) bool { return isAmong([]string{name}, o.Name) }) {
			t.Errorf("there is no option %s", name)
		}
	}
}

func TestOrderOfOneModelsFallbacksIsCompared(t *testing.T) {
	compared := func(fallbacks ...string) string {
		s, err := Load(Sources{Flags: map[string][]string{"fallback": fallbacks}})
		if err != nil {
			t.Fatal(err)
		}
		return s.MoreComparedWithPeers()["fallback"]
	}
	if one := compared("a=x", "a=y", "b=x"); one != compared("b=x", "a=x", "a=y") || one == compared("a=y", "a=x", "b=x") {
		t.Errorf("got %q: want the same for another order of the models, and not for another order of a's fallbacks", one)
	}
}
