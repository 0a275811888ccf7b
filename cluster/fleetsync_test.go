package cluster_test

import (
	"kvca/cluster"
	"kvca/cluster/fleetsync"
)

func init() {
	cluster.NewFleetSync = func(f cluster.TestFleet, learns bool) cluster.Service {
		return fleetsync.New(fleetsync.Config{Fleet: plainFleet{f}, LearnBackends: learns})
	}
}

// plainFleet is the fleet of the core's tests, whose backends have no further settings.
type plainFleet struct{ cluster.TestFleet }

func (f plainFleet) Backends() (list []fleetsync.Backend) {
	for _, b := range f.TestFleet.Backends() {
		list = append(list, fleetsync.Backend{ID: b.ID, URL: b.URL, Health: b.Health, Learned: b.Learned})
	}
	return list
}

func (f plainFleet) Add(b fleetsync.Backend) error {
	return f.TestFleet.Add(cluster.Backend{ID: b.ID, URL: b.URL, Health: b.Health, Learned: b.Learned})
}

func (f plainFleet) Drop(id string) error                         { return f.Remove(id) }
func (plainFleet) Probe(string)                                   {}
func (plainFleet) Suspect(string)                                 {}
func (plainFleet) SetPodNotReady(string, bool) error              { return nil }
func (plainFleet) FollowCommand(_, _ string)                      {}
func (plainFleet) FollowSettings(fleetsync.Backend) (bool, error) { return false, nil }
func (plainFleet) SetRole(string, fleetsync.BackendRole) error    { return nil }
func (plainFleet) SetRoleWaits(fleetsync.RoleWaits)               {}
func (plainFleet) ApplyFiles(string) error                        { return nil }
func (plainFleet) IsSameServer(url, other string) bool            { return url == other }
