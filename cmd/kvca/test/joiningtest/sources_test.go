package joiningtest

import (
	"maps"
	"strings"
	"testing"
	"time"

	"kvca/cmd/kvca/test/nodetest"
)

// goneTime is how long after a node's death all its peers have noticed.
const goneTime = 3 * time.Second

// cluster has the joined node c, and sources that list the same engine.
type cluster struct {
	*world
	engines []settings
	joined  *gateway
}

// inCluster starts the source a with the tenants good and leaked and the alias first, and then the joined node.
func inCluster(t *testing.T, test func(c *cluster)) {
	inWorld(t, 40, func(w *world) {
		c := &cluster{world: w, engines: w.engines("e1")}
		c.startSource("a", "first", "good", "leaked")
		c.joined = w.startReady("c", nil)
		c.want("at the start", "first", "good leaked")
		test(c)
	})
}

// files writes a source's keys file, and returns its settings.
func (c *cluster) files(name, alias string, tenants ...string) settings {
	return settings{"backend": c.engines, "alias": settings{alias: "m"}, "keys_file": c.keysOf(name, tenants...)}
}

func (c *cluster) startSource(name, alias string, tenants ...string) *gateway {
	return c.startReady(name, c.files(name, alias, tenants...))
}

func (c *cluster) edit(name, alias string, tenants ...string) {
	c.configure(name, c.files(name, alias, tenants...))
	time.Sleep(editTime + time.Second)
}

func (c *cluster) kill(name string) {
	c.nodes[name].kill()
	time.Sleep(goneTime)
}

// want checks the joined node's alias, and which keys it accepts.
func (c *cluster) want(when, alias, tenants string) {
	c.t.Helper()
	time.Sleep(time.Second)
	var accepted []string
	for _, tenant := range []string{"good", "leaked", "new", "team", ""} {
		if c.joined.accepts(tenant) {
			accepted = append(accepted, tenant)
		}
	}
	if got, running := strings.Join(accepted, " "), c.joined.inForce().Settings; got != tenants || !strings.Contains(running, "alias: ["+alias+"=m]") {
		c.t.Errorf("%s, the joined node accepts %q, want %q and the alias %s:\n%s", when, got, tenants, alias, running)
	}
}

// wantFault checks that all nodes show the fault with these texts, or none without any.
func (c *cluster) wantFault(parts ...string) {
	c.t.Helper()
	time.Sleep(quietTime)
	for _, g := range c.running() {
		found := g.finding("keys_not_in_force")
		c.wantIn("the finding of "+g.name, found, parts...)
		if isFault := strings.Contains(g.status().Summary.Text, "keys file"); isFault != (len(parts) > 0) || isFault != (found != "") {
			c.t.Errorf("%s has the finding %q, and says %q", g.name, found, g.status().Summary.Text)
		}
	}
}

func TestSourceIsFollowedAfterItRestartsToLearn(t *testing.T) {
	inCluster(t, func(c *cluster) {
		c.kill("a")
		file := c.files("a", "first", "good", "leaked")
		file["learn_settings"] = true
		c.startReady("a", file)
		file["alias"] = settings{"second": "m"}
		c.configure("a", file)
		c.keysOf("a", "good")
		time.Sleep(editTime)
		c.want("after an edit", "second", "good")
		delete(file, "alias")
		c.configure("a", file)
		time.Sleep(editTime)
		c.joined.wantChat("good", "second", 404)
	})
}

func TestReplacedDocumentDoesNotReturnWithASecondSource(t *testing.T) {
	inCluster(t, func(c *cluster) {
		c.startSource("b", "first", "good", "leaked")
		c.wantFault()
		c.kill("b")
		c.edit("a", "second", "good")
		c.startSource("b", "first", "good", "leaked")
		c.wantFault("come from a, and differ", "Edit the keys file", "/bkeys.yaml on b to match", "/akeys.yaml on a")
		c.kill("a")
		c.want("beside the old file", "second", "good")
		c.wantFault("come from a, which is gone", "/bkeys.yaml on b while its node runs")

		c.kill("b")
		c.startSource("renamed", "first", "good", "leaked")
		c.want("beside the old file under a new name", "second", "good")
		c.edit("renamed", "third", "good", "new")
		c.want("after the advised edit", "third", "good new")
		c.wantFault()
		c.startSource("a", "second", "good")
		c.want("after the first source has returned", "third", "good new")
	})
}

func TestRevokedKeyStaysRevokedInAFileThatWasNeverSeen(t *testing.T) {
	inCluster(t, func(c *cluster) {
		c.edit("a", "first", "good")
		c.kill("a")
		c.startSource("b", "first", "good", "leaked", "team")
		c.want("after its start", "first", "good")
		c.edit("b", "first", "good", "leaked", "new")
		c.want("after an edit of another key", "first", "good new")
		c.wantFault("has revoked 1 of the keys", "/bkeys.yaml on b", "take out what begins with sha256:")
		c.edit("b", "first", "good", "new")
		c.wantFault()
		c.edit("b", "first", "good", "leaked", "new")
		c.want("after an edit has added the key", "first", "good leaked new")
	})
}

func TestOldFileDoesNotOpenTheCluster(t *testing.T) {
	inCluster(t, func(c *cluster) {
		open := settings{"anonymous": settings{}, "tenants": []settings{{"name": "good", "keys": []string{nodetest.KeyHash("good")}}}}
		c.write("akeys.yaml", open)
		time.Sleep(editTime)
		c.want("once it is opened", "first", "good ")
		c.edit("a", "first", "good")
		c.kill("a")
		file := c.files("a", "first")
		c.write("akeys.yaml", open)
		c.startReady("a", file)
		c.want("after a start with the open file", "first", "good")
	})
}

func TestSuccessorIsFollowedUnderAnotherName(t *testing.T) {
	inCluster(t, func(c *cluster) {
		c.kill("a")
		c.startSource("b", "second", "good")
		c.want("after a successor's start", "second", "good")
		c.startSource("a", "first", "good", "leaked")
		c.kill("b")
		c.want("after the old host has returned", "second", "good")

		c.kill("a")
		c.engines = c.world.engines("e2")
		c.seeds = []string{"c"}
		c.startSource("d", "second", "good", "new")
		c.want("after a successor with another engine", "second", "good new")
	})
}

func TestSuccessorWithoutJoinIsFollowed(t *testing.T) {
	inCluster(t, func(c *cluster) {
		c.kill("a")
		file := c.files("b", "second", "good")
		file["join"] = nil
		c.startReady("b", file)
		time.Sleep(30 * time.Second) // until the joined node tries its --join again
		c.want("after its start", "second", "good")
	})
}

func TestEditIsUndoneAtTheSource(t *testing.T) {
	inCluster(t, func(c *cluster) {
		c.edit("a", "second", "good")
		c.edit("a", "first", "good", "leaked")
		c.want("after undoing it", "first", "good leaked")

		c.kill("a")
		c.startSource("a", "second", "team")
		c.want("after a start with wrong files", "second", "team")
		c.kill("a")
		c.startSource("a", "first", "good", "leaked")
		c.want("after a start with the right ones", "first", "good leaked")

		c.edit("a", "second", "good")
		c.kill("a")
		c.startSource("a", "first", "good", "leaked")
		c.want("after a start from a backup", "first", "good")
		c.wantFault("has revoked 1 of the keys", "/akeys.yaml on a")
	})
}

func TestSecondSourcesEditCountsOnlyWhileTheFirstIsGone(t *testing.T) {
	inCluster(t, func(c *cluster) {
		c.startSource("b", "first", "good", "leaked")
		c.edit("b", "second", "good", "new")
		time.Sleep(editTime) // the first leaves the edit open for a while, in case it dies before it reads its own file
		c.want("beside the first", "first", "good leaked")
		c.kill("a")
		c.want("once that has stopped", "first", "good leaked")
		c.startSource("a", "first", "good", "leaked")
		c.kill("b")
		c.startSource("b", "second", "good", "new")
		c.kill("a")
		c.want("after both have restarted", "first", "good leaked")
		c.edit("b", "third", "good")
		c.want("after a further edit", "third", "good")
	})
}

func TestEditOfBothFilesCountsIfTheFirstSourceDiesBeforeItReadsIt(t *testing.T) {
	inCluster(t, func(c *cluster) {
		b := c.startSource("b", "first", "good", "leaked")
		c.keysOf("b", "good")
		c.await("b has read it", editTime, func() bool { return !b.accepts("leaked") })
		time.Sleep(time.Second)
		c.kill("a")
		c.want("after its death", "first", "good")
	})
}

func TestSideNodeInheritsNothing(t *testing.T) {
	for name, own := range map[string]settings{
		"with its own engine":              {},
		"on purpose":                       {"learn_settings": false},
		"on purpose, with the same engine": {"learn_settings": false, "backend": nil},
		"that learns the rest":             {"learn_settings": true, "backend": nil, "keys_file": nil},
	} {
		t.Run(name, func(t *testing.T) {
			inCluster(t, func(c *cluster) {
				source := c.files("a", "first", "good", "leaked")
				source["max_active"] = 2
				c.configure("a", source)
				time.Sleep(editTime)
				side := c.files("b", "own", "team")
				if _, isShared := own["backend"]; !isShared {
					side["backend"] = c.world.engines("side")
				}
				maps.Copy(side, own)
				if side["backend"] == nil {
					side["backend"] = c.engines
				}
				c.kill("a")
				c.startReady("b", side)
				c.want("after its first start", "first", "good leaked")
				side["alias"] = settings{"edited": "m"}
				c.configure("b", side)
				c.keysOf("b", "team", "new")
				time.Sleep(editTime)
				c.want("after its edit", "first", "good leaked")

				c.startReady("a", source)
				c.joined.kill()
				c.joined = c.startReady("c", nil)
				c.wantFault()
				for _, g := range c.running() {
					c.wantIn("the settings of "+g.name+", when the side node has run longest", g.inForce().Settings, "max_active: 2 ")
				}
			})
		})
	}
}

func TestSideNodeThatCameFirstResignsByItsFlag(t *testing.T) {
	inCluster(t, func(c *cluster) {
		own := c.engines
		c.engines = c.world.engines("e2")
		c.startSource("b", "second", "team")
		c.want("beside a later node", "first", "good leaked")
		c.kill("a")
		file := c.files("a", "first", "good", "leaked")
		file["backend"] = own
		file["learn_settings"] = false
		c.startReady("a", file)
		c.want("after its restart with learn_settings: false", "second", "team")
	})
}

func TestRolloutUnderNewNamesIsFollowedWhereNoNodeHasLearned(t *testing.T) {
	inWorld(t, 41, func(w *world) {
		c := &cluster{world: w, engines: w.engines("e1")}
		c.startSource("a", "first", "good", "leaked")
		c.startSource("b", "second", "good")
		c.kill("a")
		c.joined = w.startReady("c", nil)
		c.want("after the rollout", "second", "good")
		c.wantFault()
	})
}
