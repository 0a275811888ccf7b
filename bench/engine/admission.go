package engine

import (
	"net/http"
	"slices"
)

// scheduled wraps an endpoint whose requests go to a rank.
func scheduled(h func(*call) error) func(*call) error {
	return func(c *call) (err error) {
		c.rank, err = c.s.chooseRank(c.namedRank())
		if err != nil {
			c.discardBody()
			return err
		}
		return h(c)
	}
}

// run has the call's rank compute the jobs, once the engine is awake. See driver.follow for step.
func (c *call) run(jobs []*job, step func() error) error {
	if c.dropped != nil {
		return c.dropped
	}
	if c.s.playsSGLang() {
		defer shareCachedTokens(jobs)
	}
	if err := c.pass(&c.s.asleep, &c.s.updating, &c.s.paused); err != nil {
		return err
	}
	if err := c.waitDeferred(len(jobs)); err != nil {
		return err
	}
	c.labelJobs(jobs)
	unlessPaused := func() error {
		if err := c.pass(&c.s.updating, &c.s.paused); err != nil {
			return err
		}
		if c.s.cfg.LlamaCpp && slices.ContainsFunc(jobs, func(j *job) bool { return j.bad }) {
			return errContextExceeded
		}
		return step()
	}
	if c.leg != nil {
		return c.runLeg(jobs, unlessPaused)
	}
	return c.rank.driver.follow(c.r.Context(), jobs, unlessPaused)
}

// addSleepRoutes adds vLLM's sleep mode. A sleeping engine has dropped its cache, passes health checks, and holds new requests
// until it is woken.
func (s *Server) addSleepRoutes(mux *http.ServeMux) {
	mux.HandleFunc("POST /sleep", func(http.ResponseWriter, *http.Request) {
		if s.asleep.shut() {
			s.Inspect((*Engine).Clear)
		}
	})
	mux.HandleFunc("POST /wake_up", func(http.ResponseWriter, *http.Request) { s.asleep.open() })
	mux.HandleFunc("GET /is_sleeping", s.plain(func(*call) (any, error) {
		return map[string]bool{"is_sleeping": s.asleep.isShut()}, nil
	}))
}
