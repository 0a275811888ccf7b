// Package setup holds what every stage of the request path starts from: the settings ([Config]), the table of the
// client API's paths ([Endpoint]), the metrics, and the node's shared parts ([Env]). It has no state of a request.
//
// Package proxy exports Config, Fixed, Services, Tenants and KVIndex by aliases, so their exported names are
// promised.
package setup
