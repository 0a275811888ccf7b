package kvevent

// Main is the main group, -1 while there is none.
func (g *Groups) Main() int { return g.main - 1 }
