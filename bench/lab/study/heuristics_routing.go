package study

// routingHeuristics are those of routing and session admission.
var routingHeuristics = []heuristicNeed{}
