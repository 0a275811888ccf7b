package study

// queueHeuristics are those of --max-active.
var queueHeuristics = []heuristicNeed{}
