package joiningtest

import (
	"maps"
	"strings"
	"testing"
	"time"
)

// goneTime is the time after a node's death by which all its peers have noticed.
const goneTime = 3 * time.Second

// cluster has the joined node c, and sources that list the same engine.
type cluster struct {
	*world
	engines []settings
	joined  *gateway
}

// inCluster starts the source a with the alias first, and then the joined node.
func inCluster(t *testing.T, test func(c *cluster)) {
	inWorld(t, 40, func(w *world) {
		c := &cluster{world: w, engines: w.engines("e1")}
		c.startSource("a", "first")
		c.joined = w.startReady("c", nil)
		c.want("at the start", "first")
		test(c)
	})
}

// files returns a source's settings.
func (c *cluster) files(alias string) settings {
	return settings{"backend": c.engines, "alias": settings{alias: "m"}}
}

func (c *cluster) startSource(name, alias string) *gateway { return c.startReady(name, c.files(alias)) }

func (c *cluster) edit(name, alias string) {
	c.configure(name, c.files(alias))
	time.Sleep(editTime + time.Second)
}

func (c *cluster) kill(name string) {
	c.nodes[name].kill()
	time.Sleep(goneTime)
}

// want checks the joined node's alias.
func (c *cluster) want(when, alias string) {
	c.t.Helper()
	time.Sleep(time.Second)
	if running := c.joined.inForce().Settings; !strings.Contains(running, "alias: ["+alias+"=m]") {
		c.t.Errorf("%s, the joined node lacks the alias %s:\n%s", when, alias, running)
	}
}

func TestSourceIsFollowedAfterItRestartsToLearn(t *testing.T) {
	inCluster(t, func(c *cluster) {
		c.kill("a")
		file := c.files("first")
		file["learn_settings"] = true
		c.startReady("a", file)
		file["alias"] = settings{"second": "m"}
		c.configure("a", file)
		time.Sleep(editTime)
		c.want("after an edit", "second")
		delete(file, "alias")
		c.configure("a", file)
		time.Sleep(editTime)
		c.joined.wantChat("good", "second", 404)
	})
}

func TestReplacedDocumentDoesNotReturnWithASecondSource(t *testing.T) {
	inCluster(t, func(c *cluster) {
		c.startSource("b", "first")
		c.kill("b")
		c.edit("a", "second")
		c.startSource("b", "first")
		c.kill("a")
		c.want("beside the old file", "second")

		c.kill("b")
		c.startSource("renamed", "first")
		c.want("beside the old file under a new name", "second")
		c.edit("renamed", "third")
		c.want("after the advised edit", "third")
		c.startSource("a", "second")
		c.want("after the first source has returned", "third")
	})
}

func TestSuccessorIsFollowedUnderAnotherName(t *testing.T) {
	inCluster(t, func(c *cluster) {
		c.kill("a")
		c.startSource("b", "second")
		c.want("after a successor's start", "second")
		c.startSource("a", "first")
		c.kill("b")
		c.want("after the old host has returned", "second")
	})
}

func TestSuccessorWithoutJoinIsFollowed(t *testing.T) {
	inCluster(t, func(c *cluster) {
		c.kill("a")
		file := c.files("second")
		file["join"] = nil
		c.startReady("b", file)
		time.Sleep(30 * time.Second) // until the joined node tries its --join again
		c.want("after its start", "second")
	})
}

func TestEditIsUndoneAtTheSource(t *testing.T) {
	inCluster(t, func(c *cluster) {
		c.edit("a", "second")
		c.edit("a", "first")
		c.want("after undoing it", "first")

		c.kill("a")
		c.startSource("a", "second")
		c.want("after a start with wrong files", "second")
		c.kill("a")
		c.startSource("a", "first")
		c.want("after a start with the right ones", "first")

		c.edit("a", "second")
		c.kill("a")
		c.startSource("a", "first")
		c.want("after a start from a backup", "first")
	})
}

func TestSecondSourcesEditCountsOnlyWhileTheFirstIsGone(t *testing.T) {
	inCluster(t, func(c *cluster) {
		c.startSource("b", "first")
		c.edit("b", "second")
		time.Sleep(editTime) // the first source waits a while before it overrules the edit, in case it dies before it reads its own file
		c.want("beside the first", "first")
		c.kill("a")
		c.want("once that has stopped", "first")
		c.startSource("a", "first")
		c.kill("b")
		c.startSource("b", "second")
		c.kill("a")
		c.want("after both have restarted", "first")
		c.edit("b", "third")
		c.want("after a further edit", "third")
	})
}

func TestEditOfBothFilesCountsIfTheFirstSourceDiesBeforeItReadsIt(t *testing.T) {
	inCluster(t, func(c *cluster) {
		b := c.startSource("b", "first")
		c.configure("b", c.files("second"))
		c.await("b has read it", editTime, func() bool { return b.chat("good", "second") == 200 })
		time.Sleep(time.Second)
		c.kill("a")
		c.want("after its death", "second")
	})
}

func TestSideNodeDoesNotBecomeTheSourceWhenTheSourceDies(t *testing.T) {
	for name, own := range map[string]settings{
		"with its own engine":              {},
		"on purpose":                       {"learn_settings": false},
		"on purpose, with the same engine": {"learn_settings": false, "backend": nil},
		"that learns the rest":             {"learn_settings": true, "backend": nil},
	} {
		t.Run(name, func(t *testing.T) {
			inCluster(t, func(c *cluster) {
				source := c.files("first")
				source["max_active"] = 2
				c.configure("a", source)
				time.Sleep(editTime)
				side := c.files("own")
				if _, isShared := own["backend"]; !isShared {
					side["backend"] = c.world.engines("side")
				}
				maps.Copy(side, own)
				if side["backend"] == nil {
					side["backend"] = c.engines
				}
				c.kill("a")
				c.startReady("b", side)
				c.want("after its first start", "first")
				side["alias"] = settings{"edited": "m"}
				c.configure("b", side)
				time.Sleep(editTime)
				c.want("after its edit", "first")

				c.startReady("a", source)
				c.joined.kill()
				c.joined = c.startReady("c", nil)
				for _, g := range c.running() {
					c.wantIn("the settings of "+g.name+", when the side node has run longest", g.inForce().Settings, "max_active: 2 ")
				}
			})
		})
	}
}

func TestSourceStepsDownWithLearnSettingsFalse(t *testing.T) {
	inCluster(t, func(c *cluster) {
		own := c.engines
		c.engines = c.world.engines("e2")
		c.startSource("b", "second")
		c.want("beside a later node", "first")
		c.kill("a")
		file := c.files("first")
		file["backend"] = own
		file["learn_settings"] = false
		c.startReady("a", file)
		c.want("after its restart with learn_settings: false", "second")
	})
}

func TestRolloutUnderNewNamesIsFollowedWhereNoNodeHasLearned(t *testing.T) {
	inWorld(t, 41, func(w *world) {
		c := &cluster{world: w, engines: w.engines("e1")}
		c.startSource("a", "first")
		c.startSource("b", "second")
		c.kill("a")
		c.joined = w.startReady("c", nil)
		c.want("after the rollout", "second")
	})
}
