package seal

import (
	"bytes"
	"testing"
)

func TestSealedTextIsOfNoUseWithoutTheSecret(t *testing.T) {
	text, nodes, agent := []byte("the salts"), New([]byte("hash key")), New([]byte("a guess"))
	sealed := nodes.Seal(text)
	if opened, err := nodes.Open(sealed); err != nil || !bytes.Equal(opened, text) || !bytes.Equal(nodes.Seal(text), sealed) || bytes.Contains(sealed, text) {
		t.Errorf("sealed %q, opened %q, error %v", sealed, opened, err)
	}
	for _, forged := range [][]byte{agent.Seal(text), text, nil} {
		if _, err := nodes.Open(forged); err == nil {
			t.Errorf("%q was opened", forged)
		}
	}
}
