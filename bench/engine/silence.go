package engine

import "time"

// silence says which tokens of a streamed chat a parser keeps from the client. The zero value sends each token at once.
type silence struct {
	hidden    int  // see HiddenTokensHeader
	buffered  int  // see BufferedTokensHeader
	holdsRole bool // see HoldRoleHeader
}

func (c *call) readSilence() silence {
	return silence{
		hidden: c.headerTokens(HiddenTokensHeader), buffered: c.headerTokens(BufferedTokensHeader), holdsRole: c.r.Header.Get(HoldRoleHeader) != "",
	}
}

// isSilent reports whether the job's latest token is hidden or buffered.
func (j *job) isSilent() bool {
	return !j.done && (j.produced <= j.silence.hidden || j.produced > j.length-j.silence.buffered)
}

// textMember returns the member of a chat's delta that carries some of the job's text.
func (j *job) textMember(text string) string {
	if j.done && j.silence.buffered > 0 {
		return `"tool_calls":[{"index":0,"id":"call_0","type":"function","function":{"name":"write","arguments":` + encode(text) + `}}]`
	}
	return `"content":` + encode(text)
}

// waitDeferred keeps so many sequences from the scheduler for the time of DeferredMillisHeader, while others pass them. It fails
// if the client leaves or the engine stops.
func (c *call) waitDeferred(sequences int) error {
	millis := c.headerTokens(DeferredMillisHeader)
	if millis == 0 {
		return nil
	}
	c.rank.deferred.Add(int64(sequences))
	defer c.rank.deferred.Add(-int64(sequences))
	_, err := c.await(nil, time.Duration(millis)*time.Millisecond)
	return err
}
