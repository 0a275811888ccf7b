package control

import (
	"cmp"
	"strings"

	"kvca/proxy/backend"
)

// WeightsUpdate is what a command says of the weights that it gives to engines.
type WeightsUpdate struct {
	backend.Weights
	// Amends says that it completes or labels the last update, so what it leaves empty stays.
	Amends bool
}

// Each of these reads a command as its engine does, and returns nil if it sets no weights.

func newWeights(a Arguments) *WeightsUpdate {
	return &WeightsUpdate{Weights: backend.Weights{Files: a.text("model_path"), Version: a.text("weight_version")}}
}

func finishedWeights(a Arguments) *WeightsUpdate {
	return &WeightsUpdate{Weights: backend.Weights{Version: cmp.Or(a.text("new_version"), a.text("weight_version"))}, Amends: true}
}

// rpcWeights knows vLLM's reload_weights, and the usual names of trainers' worker extensions. A reload without a path
// reads the files that the engine has read before.
func rpcWeights(a Arguments) *WeightsUpdate {
	method := a.text("method")
	if strings.HasPrefix(method, "update_weight") {
		return new(WeightsUpdate)
	}
	var named struct {
		Files string `json:"weights_path"`
	}
	a.member("kwargs", &named)
	if method != "reload_weights" || named.Files == "" {
		return nil
	}
	return &WeightsUpdate{Weights: backend.Weights{Files: named.Files}}
}
