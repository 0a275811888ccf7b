package kvevent

// Main is the main group, -1 while there is none.
func (g *Groups) Main() int { return g.main - 1 }

// Tracked is how many entries the tracker has.
func (c *Checkpoints) Tracked() int { return len(c.blocks) + len(c.copies) }
