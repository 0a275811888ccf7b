package waiting

import "testing"

// Nodes of earlier releases read the first four names.
func TestPoolNames(t *testing.T) {
	for name, pool := range map[string]Pool{
		"m":               {Model: "m"},
		"m\tnext":         {Model: "m", Side: "next"},
		"m\na":            {Model: "m", Only: "a"},
		"m\tnext\na":      {Model: "m", Side: "next", Only: "a"},
		"m\tnext\n\na\nb": {Model: "m", Side: "next", except: "\na\nb"},
	} {
		if pool.Name() != name || ParsePool(name) != pool {
			t.Errorf("%+v is named %q, and %q is read as %+v", pool, pool.Name(), name, ParsePool(name))
		}
	}
}
