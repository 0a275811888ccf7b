package main

import (
	"cmp"
	"errors"
	"fmt"
	"io"
	"net/http"
	"net/url"
	"slices"
	"strconv"
	"strings"
	"text/tabwriter"
	"time"

	"github.com/urfave/cli/v2"

	"kvca/cmd/kvca/statusview"
	"kvca/proxy/status/requestlog"
)

func requestsCommand() *cli.Command {
	flags := adminFlags()
	for _, f := range requestFilters {
		flags = append(flags, &cli.StringFlag{Name: f.name, Usage: f.usage})
	}
	return &cli.Command{
		Name:      "requests",
		Usage:     "find recent requests on all nodes, and see why one was slow",
		ArgsUsage: "[ID]",
		Description: examples(
			"kvca requests",
			"kvca requests ticket-4711",
			"kvca requests --result unfinished --order slowest",
			"kvca requests --tenant acme --since 10m --order first_token",
		) + "\n\n" +
			"ID is a request's X-Request-Id. With it, the command prints that request's timeline, and\n" +
			"fails if no node has the request. TTFT is the time to a stream's first token. A delay is any time\n" +
			"beyond generating the response at the model's usual speed.",
		Flags:  append(flags, &cli.IntFlag{Name: "limit", Value: 20, Usage: "list at most `N` requests, up to 1000"}),
		Action: findRequests,
	}
}

// requestFilters are the flags of `kvca requests` that become parameters of /requests, with "_" for
// "-".
var requestFilters = []struct{ name, usage string }{
	{"search", "`TEXT` in the ID, model, tenant, user, key, key's note, node, backend, endpoint or error code"},
	{"model", "only this model `NAME`"},
	{"tenant", "only this tenant `NAME`"},
	{"key", "only the API key with this `FINGERPRINT`, as kvca keys lists it"},
	{"user", "only this end user `NAME`; needs --access-log-user"},
	{"node", "only this node `NAME`"},
	{"backend", "only this backend `ID`"},
	{"result", "only this `RESULT`: answered, unanswered, failed, refused, invalid, abandoned or unfinished"},
	{"stage", "only unfinished requests in this `STAGE`: held, queued or running"},
	{"status", "only this HTTP status `CODE`"},
	{"main-delay", "most delayed in this `STAGE`: held, queue, retry, load, backlog, prefill, decode, engine or gateway"},
	{"miss-cause", "cache miss by `CAUSE`: evicted, elsewhere, lost or changed"},
	{"min-duration", "took at least this `DURATION`"},
	{"since", "came since `TIME`, such as 10m or 2030-01-31T14:00:00Z"},
	{"until", "came before `TIME`"},
	{"order", "`ORDER`: newest first, or the longest by slowest (the whole time), first_token or delay"},
}

const timeWithZone = "2006-01-02 15:04:05 MST"

// timelineWidth is the length of the bar for a request's whole duration.
const timelineWidth = 30

func findRequests(c *cli.Context) error {
	query, err := requestsQuery(c)
	if err != nil {
		return err
	}
	answer, err := newAdminClient(c).call(c.Context, http.MethodGet, "/requests?"+query.Encode(), nil)
	if err != nil {
		return fmt.Errorf("requests: %w", err)
	}
	var list requestlog.List
	if err := readAnswer(answer, &list); err != nil {
		return fmt.Errorf("requests: %w", err)
	}
	writeGaps(c.App.ErrWriter, &list)
	switch {
	case c.Bool("json"):
		err = writeRaw(c.App.Writer, answer)
	case query.Has("id"):
		err = writeRequestDetails(c.App.Writer, &list)
	default:
		err = writeRequestList(c.App.Writer, &list, outputWidth(c.App.Writer))
	}
	if err == nil && query.Has("id") && list.Matched == 0 {
		return notFoundError(query)
	}
	return err
}

// notFoundError says why a query with an ID may have found nothing.
func notFoundError(query url.Values) error {
	const idAndLimit = 2
	if len(query) > idAndLimit {
		return fmt.Errorf("requests: no request with the ID %q meets the other filters: try it without them", query.Get("id"))
	}
	return fmt.Errorf("requests: no request with the ID %q was found: its node may have stopped; "+
		"a node keeps its last 10,000 finished requests, and replaces an ID that has spaces, other characters than ASCII, or over 128 bytes; "+
		"--search takes a part of an ID", query.Get("id"))
}

// requestsQuery turns the command line into the parameters of /requests. The node checks their
// values.
func requestsQuery(c *cli.Context) (url.Values, error) {
	args, err := arguments(c)
	if err != nil {
		return nil, err
	}
	if len(args) > 1 || slices.Contains(args, "") {
		return nil, errors.New("requests: want one ID at most, and not an empty one")
	}
	query := url.Values{"limit": {strconv.Itoa(c.Int("limit"))}}
	if len(args) == 1 {
		query.Set("id", args[0])
	}
	for _, f := range requestFilters {
		if value := c.String(f.name); value != "" {
			query.Set(strings.ReplaceAll(f.name, "-", "_"), value)
		}
	}
	return query, nil
}

// writeGaps says which requests the list may lack.
func writeGaps(w io.Writer, list *requestlog.List) {
	if list.IsPartial {
		fmt.Fprintf(w, "This list is complete only since %s: nodes keep only their last 10,000 requests until they stop. For more, see kvca usage and the access log.\n",
			list.CompleteSince.Local().Format(timeWithZone))
	}
	if len(list.MissingNodes) > 0 {
		fmt.Fprintln(w, statusview.MissingRequests(list.MissingNodes))
	}
}

// requestColumns are the columns of the list. A narrow terminal keeps the ID whole for as long as
// it can, since that leads to the details.
var requestColumns = []statusview.ListColumn[requestlog.Request]{
	{Title: "TIME", Order: 2, Cell: func(r *requestlog.Request) string { return r.Time.Local().Format(time.TimeOnly) }},
	{Title: "ID", Cell: func(r *requestlog.Request) string { return r.RequestID }},
	{Title: "NODE", Order: 9, Cell: func(r *requestlog.Request) string { return r.Node }},
	{Title: "MODEL", Order: 3, Cell: func(r *requestlog.Request) string { return cmp.Or(r.Model, r.Alias) }},
	{Title: "TENANT", Order: 6, Cell: func(r *requestlog.Request) string { return r.Tenant }},
	{Title: "USER", Order: 6, Cell: func(r *requestlog.Request) string { return cmp.Or(r.User, r.KeyNote) }},
	{Title: "BACKEND", Order: 4, Cell: func(r *requestlog.Request) string { return r.Backend }},
	{Title: "STATUS", Cell: statusText},
	{Title: "PROMPT", Order: 7, Cell: func(r *requestlog.Request) string { return tokenCount(r.PromptTokens) }},
	{Title: "CACHED", Order: 8, Cell: func(r *requestlog.Request) string { return tokenCount(r.CachedTokens) }},
	{Title: "MISS", Order: 5, Cell: func(r *requestlog.Request) string { return string(r.MissCause) }},
	{Title: "TTFT", Order: 1, Cell: firstTokenText},
	{Title: "TOOK", Cell: func(r *requestlog.Request) string { return durationText(r.Duration) }},
	{Title: "MAIN DELAY", Cell: func(r *requestlog.Request) string { return r.MainDelay }},
	{Title: "HELD", Order: 1, Cell: heldText},
}

// writeRequestList prints a line for each request. The width 0 is unlimited.
func writeRequestList(w io.Writer, list *requestlog.List, width int) error {
	if len(list.Requests) == 0 {
		_, err := fmt.Fprintln(w, "No recent request matches.")
		writeLeftOut(w, list)
		return err
	}
	err := statusview.WriteList(w, list.Requests, requestColumns, width)
	writeLeftOut(w, list)
	return err
}

func writeLeftOut(w io.Writer, list *requestlog.List) {
	if list.Matched > len(list.Requests) {
		fmt.Fprintf(w, "\nThese are %d of %d requests. --limit N shows more.\n", len(list.Requests), list.Matched)
	}
	if list.Unfinished > 0 {
		fmt.Fprintf(w, "\nNot finished yet: %s. --result unfinished lists such requests.\n", count(list.Unfinished, "request"))
	}
}

// statusText adds what a status does not show: the gateway's error code, or that a response did not
// end well.
func statusText(r *requestlog.Request) string {
	switch {
	case r.Stage != "":
		return r.Stage
	case r.Code != "":
		return fmt.Sprintf("%d %s", r.Status, r.Code)
	case r.Result != "answered":
		return fmt.Sprintf("%d %s", r.Status, r.Result)
	}
	return strconv.Itoa(r.Status)
}

func tokenCount(n *int64) string {
	if n == nil {
		return ""
	}
	return strconv.FormatInt(*n, 10)
}

func durationText(ms float64) string {
	switch {
	case ms < 10:
		return fmt.Sprintf("%.1f ms", ms)
	case ms < 1000:
		return fmt.Sprintf("%.0f ms", ms)
	}
	return fmt.Sprintf("%.1f s", ms/1000)
}

// writeRequestDetails prints each request in full. A client may use one ID for several.
func writeRequestDetails(out io.Writer, list *requestlog.List) error {
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	for i, r := range list.Requests {
		if i > 0 {
			fmt.Fprintln(w)
		}
		for _, fact := range requestFacts(&r) {
			if fact[1] != "" {
				fmt.Fprintf(w, "%s\t%s\n", fact[0], fact[1])
			}
		}
		writeTimeline(w, &r)
	}
	writeLeftOut(w, list)
	return w.Flush()
}

// requestFacts returns names and values. A value is "" where the request has none.
func requestFacts(r *requestlog.Request) [][2]string {
	facts := [][2]string{
		{"request", r.RequestID},
		{"time", r.Time.Local().Format(timeWithZone)},
		{"node", r.Node},
		{"endpoint", r.Endpoint},
		{"model", r.Model},
		{"requested as", r.Alias},
		{"tenant", r.Tenant},
		{"key", r.Key},
		{"key's note", r.KeyNote},
		{"user", r.User},
		{"trace", r.Trace},
		{"status", statusText(r)},
		{"backend", r.Backend},
		{"prefill by", r.PrefillBackend},
		{"reason", string(r.Reason)},
		{"attempts", strconv.Itoa(r.Attempts)},
	}
	for _, a := range r.FailedAttempts {
		how := failureText(a.Status, a.Failure)
		facts = append(facts, [2]string{"failed at", fmt.Sprintf("%s after %s: %s", a.Backend, durationText(a.Duration), how)})
	}
	return append(facts, [][2]string{
		{"tokens", tokensText(r)},
		{"cache miss", missText(r)},
		{"held", heldText(r)},
		{"backlog", backlogText(r)},
		{"first token", firstTokenText(r)},
	}...)
}

// failureText says how an attempt has failed. Its status is 0 without a response.
func failureText(status int, failure string) string {
	switch {
	case status == 0:
		return cmp.Or(failure, "no response")
	case failure == "", failure == "status":
		return fmt.Sprintf("status %d", status)
	}
	return fmt.Sprintf("status %d, %s", status, failure)
}

// heldText is "" unless --session-wait has queued the turn.
func heldText(r *requestlog.Request) string {
	if r.Held == 0 {
		return ""
	}
	return durationText(r.Held)
}

// backlogText is "" if the engine had no backlog.
func backlogText(r *requestlog.Request) string {
	if r.Backlog == 0 {
		return ""
	}
	return fmt.Sprintf("%d waiting inside the engine", r.Backlog)
}

// firstTokenText is "" unless a stream has had output.
func firstTokenText(r *requestlog.Request) string {
	if r.FirstToken == 0 {
		return ""
	}
	return durationText(r.FirstToken)
}

func tokensText(r *requestlog.Request) string {
	var parts []string
	for i, n := range []*int64{r.PromptTokens, r.CachedTokens, r.OutputTokens} {
		if n != nil {
			parts = append(parts, fmt.Sprintf("%d %s", *n, []string{"prompt", "cached", "output"}[i]))
		}
	}
	if r.Estimated {
		return strings.Join(parts, ", ") + " (estimated)"
	}
	return strings.Join(parts, ", ")
}

// missText is "" for a request without a miss.
func missText(r *requestlog.Request) string {
	if r.MissCause == "" {
		return ""
	}
	return fmt.Sprintf("%s: %d tokens recomputed", r.MissCause, r.MissedTokens+r.ChangedTokens)
}

// writeTimeline draws each stage as a bar that begins where the one before has ended.
func writeTimeline(w io.Writer, r *requestlog.Request) {
	title := "took"
	if r.Stage != "" {
		title = "so far"
	}
	fmt.Fprintf(w, "%s\t%s, main delay: %s\n", title, durationText(r.Duration), r.MainDelay)
	column := func(ms float64) int {
		return min(max(int(ms/max(r.Duration, 0.001)*timelineWidth+0.5), 0), timelineWidth)
	}
	var elapsed float64
	for _, span := range r.Timeline {
		from := column(elapsed)
		elapsed += span.MS
		to := max(column(elapsed), from)
		bar := strings.Repeat(".", from) + strings.Repeat("#", to-from) + strings.Repeat(".", timelineWidth-to)
		fmt.Fprintf(w, "  %s\t%s %8s\n", span.Stage, bar, durationText(span.MS))
	}
}
