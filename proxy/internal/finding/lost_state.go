package finding

import "fmt"

func lostWeights(f *Fleet) (found []Finding) {
	for _, loss := range f.Losses {
		if !loss.Weights {
			continue
		}
		found = append(found, Finding{
			Kind: LostWeights, Backend: loss.Backend,
			Problem: fmt.Sprintf("%s lacks the weights that a control request has loaded for %s: it has taken no update since its start.", loss.Backend, loss.Model),
			Cost:    "It answers from the weights that it started with, and clients get no error.",
			Advice:  "Send the update again, or drain the backend. If it has the right weights, send POST /update_weight_version through the gateway.",
		})
	}
	return found
}

func lostAdapters(f *Fleet) (found []Finding) {
	for _, loss := range f.Losses {
		if len(loss.Adapters) == 0 {
			continue
		}
		found = append(found, Finding{
			Kind: LostAdapter, Backend: loss.Backend,
			Problem: fmt.Sprintf("%s lacks adapters that control requests have loaded for %s, as after a restart: %s.", loss.Backend, loss.Model, listSome(loss.Adapters)),
			Cost:    "Their requests go to fewer engines, and get 404 once no engine has them.",
			Advice:  "Send each load again, or unload the adapter through the gateway if it is no longer needed.",
		})
	}
	return found
}
