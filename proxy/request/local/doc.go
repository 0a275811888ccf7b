// Package local answers the calls that are not routed to one backend: the lists of models, the routes for operators,
// and the commands that go to all engines, such as an abort. The request path ends here for those calls.
package local
