package room

import "sort"

// Context is one request's part of an engine's memory.
type Context struct {
	// Chain has the hashes of the prompt's blocks. It must not change while the context is in Contexts.
	Chain          []uint64
	Prompt, Answer int64
}

// Contexts sums up the requests that one node runs on one engine. It has an entry for each block of their prompts. The
// zero value has none.
type Contexts struct {
	users            map[uint64]int32 // by block
	repeatedBlocks   int64
	prompts, answers int64
}

// Add counts a context until Remove.
func (c *Contexts) Add(x *Context) {
	if c.users == nil {
		c.users = make(map[uint64]int32)
	}
	for _, block := range x.Chain {
		others := c.users[block]
		c.users[block] = others + 1
		c.repeatedBlocks += int64(min(others, 1))
	}
	c.prompts += x.Prompt
	c.answers += x.Answer
}

// PaidByOthers returns how many blocks of an added context's chain the other contexts pay for, if all users of a block pay alike.
func (c *Contexts) PaidByOthers(chain []uint64) (blocks float64) {
	for _, block := range chain {
		users := c.users[block]
		if users <= 1 {
			break
		}
		blocks += 1 - 1/float64(users)
	}
	return blocks
}

// Remove undoes Add.
func (c *Contexts) Remove(x *Context) {
	for _, block := range x.Chain {
		if others := c.users[block] - 1; others > 0 {
			c.users[block] = others
			c.repeatedBlocks--
		} else {
			delete(c.users, block)
		}
	}
	c.prompts -= x.Prompt
	c.answers -= x.Answer
}

// SharedBlocks returns how many leading blocks of a chain are in memory for these contexts.
func (c *Contexts) SharedBlocks(chain []uint64) int {
	return sort.Search(len(chain), func(i int) bool { return c.users[chain[i]] == 0 })
}

// Sums returns Engine.Prompts and Engine.Answers. A block that several prompts have counts once.
func (c *Contexts) Sums(blockSize int) (prompts, answers int64) {
	return c.prompts - c.repeatedBlocks*int64(blockSize), c.answers
}
