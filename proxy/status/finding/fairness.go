package finding

import (
	"cmp"
	"fmt"
	"slices"

	"kvca/router/queue/fairness"
)

// yieldingUsers names the heavy users who are throttled without any setting.
func yieldingUsers(f *Fleet) (found []Finding) {
	for _, c := range f.Contests {
		found = append(found, Finding{
			Kind: UserYields,
			Problem: fmt.Sprintf("KVCA throttles %s on the engines of %s, to protect the streams of %s.",
				cmp.Or(listUsers(c.Yielding), "a heavy user"), c.Group, cmp.Or(listUsers(c.Protected), "lighter users")),
			Cost:   "The throttled requests take longer, so a client with a short timeout may give up. KVCA rejects none.",
			Advice: "Nothing, if that is a script or a batch job. If it is a front end for many people, have it identify its users, or give its tenant a higher priority class.",
		})
	}
	slices.SortFunc(found, func(a, b Finding) int { return cmp.Compare(a.Problem, b.Problem) })
	return found
}

// listUsers leaves out users' names and keys' notes, because any host may read the findings. The
// table of users in status has them.
func listUsers(users []fairness.Name) string {
	var labels []string
	for _, u := range users {
		label := cmp.Or(u.Tenant, "a client")
		if u.Key != "" {
			label += " (key " + u.Key + ")"
		}
		if u.User != "" {
			label = "an end user of " + label
		}
		labels = append(labels, label)
	}
	slices.Sort(labels)
	return listSome(slices.Compact(labels))
}

// throttles reports whether lower priorities are throttled, at least while they slow others down.
func (f *Fleet) throttles() bool { return f.IsAuto || f.IsFair }
