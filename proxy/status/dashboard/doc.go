// Package dashboard serves the web page at the admin listener's root ([Handler]) and keeps the
// recent traffic, requests and decisions of a node ([History]).
//
// The page is a few files of plain HTML, CSS and ES modules, embedded, with no build step. The
// tiles' charts are drawn by uPlot, which lies beside its licence in static/vendor. The page asks
// only the node that served it: /cluster/status, /live, /cache, /requests, /explain, and drain and
// undrain of a backend. Its Content-Security-Policy allows nothing else, neither scripts nor styles
// inside the document.
//
// # In the browser
//
//	app.js        puts the parts together         poll.js     asks, backs off, pauses when hidden
//	api.js        requests, errors, the token     series.js   ten minutes of seconds, in place
//	dom.js        elements, lists by key          format.js   numbers for people
//	attention.js  the summary and the problems     tiles.js    figures and charts
//	map.js        nodes and what they own         backends.js the table, drain and undrain
//	caches.js     tokens and time of each model   history.js  shares over time
//	requests.js   the list and its search         request.js  one request in detail
//	parts.js      a stacked bar and its legend    explain.js  asks for a decision
//	limits.js     slots, limits, index            theme.js    light, dark
//	discovery.js  sources and their errors        usage.js    tenants and models
//	findings.js   the node's diagnoses            nodes.js    the table of nodes
//	rows.js       sorting, pauses, arrow keys     missing.js  nodes that a total lacks
//	links.js      links to sections and paths
//
// The page keeps ten minutes of seconds in arrays of fixed length, at most 200 requests, and the
// last status; tables show a page of rows at a time. One round of requests is in progress at most,
// and each request has a deadline.
//
// The page marks everything that is not current. Unless the last round has just succeeded, the page
// shows the time of the figures. A table whose rows stay in place for the reader has a notice, and
// a total names the nodes that it lacks.
package dashboard
