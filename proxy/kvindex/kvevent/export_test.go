package kvevent

// Main returns the main group, or -1 while there is none.
func (g *Groups) Main() int { return g.main - 1 }

// Tracked returns the number of entries in the tracker.
func (c *Checkpoints) Tracked() int { return len(c.blocks) + len(c.copies) }
