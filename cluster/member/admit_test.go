package member

import (
	"fmt"
	"strings"
	"testing"
	"time"
)

func withKey(n byte) func(*Config) {
	return func(c *Config) {
		if n != 0 {
			c.Keys = &fakeKeys{keys: [][]byte{key(n)}}
		}
	}
}

func TestClustersDoNotMergeWhenAnAddressIsReused(t *testing.T) {
	for _, c := range []struct {
		secret    byte // 0 for none
		isNoticed bool // the loss is detected before the address is reused
	}{{0, true}, {1, true}, {1, false}} {
		t.Run(fmt.Sprintf("%+v", c), func(t *testing.T) {
			inVirtualTime(t, func(r *rig) {
				production := r.form(3, withKey(c.secret))
				staging := []*node{r.start("s", "stage-0", nil, withKey(c.secret))}
				time.Sleep(10 * time.Second)
				victim := production[2]
				production = production[:2]
				victim.crash()
				if c.isNoticed {
					r.within(6*time.Second, "c is lost", func() bool { return agree(production) })
				}
				victim.host.Restart()
				staging = append(staging, r.start("c", "stage-1", []string{"s"}, withKey(c.secret)))
				r.within(6*time.Second, "c is lost", func() bool { return agree(production) })
				production = append(production, r.start("d", "d", []string{"a"}, withKey(c.secret)))
				production[0].Publish(Fact{Kind: Fleet, Subject: "gpu", Version: 1, Value: 1})
				time.Sleep(time.Minute)
				r.within(0, "the clusters are apart", func() bool { return agree(production) && agree(staging) })
				if facts := staging[1].told(); len(facts) > 0 {
					t.Errorf("staging has got %+v", facts)
				}
			})
		})
	}
}

func TestLostMemberWithoutJoinAddressesIsFoundAgain(t *testing.T) {
	for _, c := range []struct {
		name    string
		secret  byte
		udpLoss float64
	}{{"b", 0, 0}, {"b", 1, 0}, {"b", 1, 1}, {"zone/b", 0, 0}} {
		t.Run(fmt.Sprintf("%+v", c), func(t *testing.T) {
			inVirtualTime(t, func(r *rig) {
				r.net.SetPackets(c.udpLoss, 0, 0, time.Millisecond, time.Millisecond)
				nodes := []*node{r.start("a", "a", nil, withKey(c.secret)), r.start("b", c.name, []string{"a"}, withKey(c.secret))}
				r.within(5*time.Second, "they meet", func() bool { return agree(nodes) })
				nodes[1].crash()
				time.Sleep(time.Minute)
				nodes[1].host.Restart()
				nodes[1] = r.start("b", c.name, nil, withKey(c.secret))
				r.within(5*time.Second, "a finds b", func() bool { return agree(nodes) })
			})
		})
	}
}

func TestSameSecretIsAdvisedOnlyForJoinAddresses(t *testing.T) {
	advisesSecret := func(n *node) bool {
		return strings.Contains(fmt.Sprint(n.Refusals()), "the same --cluster-secret-file")
	}
	inVirtualTime(t, func(r *rig) {
		nodes := r.form(2, withKey(1))
		nodes[1].crash()
		time.Sleep(10 * time.Second)
		nodes[1].host.Restart()
		stranger := r.start("b", "stage-0", nil, withKey(2))
		time.Sleep(10 * time.Second)
		for _, n := range []*node{nodes[0], stranger} {
			if len(n.Refusals()) == 0 || advisesSecret(n) {
				t.Errorf("%s reports %+v", n.config.Name, n.Refusals())
			}
		}
		joiner := r.start("x", "x", []string{"a"}, withKey(2))
		r.within(5*time.Second, "the node with a in --join gets the advice", func() bool { return advisesSecret(joiner) })
	})
}
