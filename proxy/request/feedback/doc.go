// Package feedback reports what the gateway learns from requests. During an attempt, a [Reporter]
// tells the pool how the backend behaves, tells the router what is cached and how long the work
// took, and writes times and tokens into the call's record. At the request's end, [Service.Publish]
// gives that record to metrics, accounts, canary comparisons and observers.
//
// Package setup explains the terms that all stages share.
package feedback
