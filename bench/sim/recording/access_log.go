package recording

import (
	"cmp"
	"encoding/json"
	"errors"
	"fmt"
	"net/http"
	"regexp"
	"slices"
	"strconv"
	"time"

	"kvca/bench/sim/trace"
	"kvca/proxy/status/observe"
	"kvca/proxy/status/observe/tap"
	"kvca/router/policy"
	"kvca/state/cbr"
)

// accessLog reads the log of kvca serve --access-log.
type accessLog struct {
	clock  clock
	policy string // of the latest request
}

// textMember matches a key=value field of the text format.
var textMember = regexp.MustCompile(`(\w+)=("(?:[^"\\]|\\.)*"|\S*)`)

func (f *accessLog) parse(line []byte, e *entry) (keep bool, err error) {
	members, err := accessMembers(line)
	// Each line of the access log has the field "kept". Lines of the node's general log may be
	// mixed in, and lack it.
	if err != nil || !members.has("kept") {
		return false, skipError{reason: "not a line of the access log", cause: err, noLoad: err == nil}
	}
	if members.text("method") != http.MethodPost || cbr.EndpointOf(members.text("endpoint")) == cbr.Other {
		return false, skipError{reason: "not a request for a completion", noLoad: true}
	}
	status, _ := strconv.Atoi(members.text("status"))
	e.Unanswered = tap.WhyUnanswered(&observe.Record{Status: status, Code: members.text("code")})
	if e.Unanswered == "" && status != http.StatusOK {
		return false, skipError{reason: "rejected for a reason that more engines would not change", noLoad: true}
	}
	e.Model, e.group = members.text("model"), members.text("backend")
	f.policy = cmp.Or(members.text("policy"), f.policy)
	e.FollowUp = members.text("phase") == cbr.FollowUp.String()
	e.setLoggedID(members.text("request_id"))
	return true, damaged(errors.Join(f.readTimes(members, e), readAccessTokens(members, e)))
}

func accessMembers(line []byte) (members object, err error) {
	if line[0] == '{' {
		err = json.Unmarshal(line, &members)
		return members, err
	}
	members = make(object)
	for _, member := range textMember.FindAllSubmatch(line, maxAccessMembers) {
		members[string(member[1])] = member[2]
	}
	return members, nil
}

// maxAccessMembers is an upper bound for the number of fields in a line of the access log.
const maxAccessMembers = 100

func (f *accessLog) readTimes(line object, e *entry) (err error) {
	millis := func(name string) (float64, error) {
		seconds, err := strconv.ParseFloat(cmp.Or(line.text(name), "0"), 64)
		if err != nil || !(seconds >= 0 && 1000*seconds <= maxMillis) {
			return 0, fmt.Errorf("%s is %.40q: want seconds, up to %v", name, line.text(name), Millis(maxMillis).Truncate(time.Hour))
		}
		return 1000 * seconds, nil
	}
	var faults [3]error
	e.millis, faults[0] = f.clock.millis(line.text("time"), e.number)
	e.Duration, faults[1] = millis("duration")
	if line.text("streamed") == "true" {
		e.TTFT, faults[2] = millis("first_byte")
	}
	e.TTFT = min(e.TTFT, e.Duration)
	return errors.Join(faults[:]...)
}

// readAccessTokens sets the token counts. The gateway's own figures stand in for those that the
// engine left out.
func readAccessTokens(line object, e *entry) error {
	var faults [3]error
	e.Input, faults[0] = line.tokens("prompt_tokens")
	e.Output, faults[1] = line.tokens("output_tokens")
	e.Cached, faults[2] = line.tokens("cached_tokens")
	number := func(name string) int {
		n, _ := strconv.Atoi(line.text(name))
		return min(max(n, 0), maxTokens*trace.BytesPerToken)
	}
	if e.Input <= 0 {
		e.Input = max(number("body_bytes")/trace.BytesPerToken, 1)
	}
	if e.Cached < 0 {
		e.Estimated = true
		e.Cached = e.Input * number("matched_blocks") / max(number("chain_blocks"), 1)
	}
	if end := line.text("end"); end == observe.EndAborted || end == observe.EndBroken { // the count covers only part of the response
		e.Output = -1
	}
	if e.Output < 0 && e.Unanswered == "" {
		e.remark = "without token counts: a token is assumed to have 4 bytes, and the response to be as long as the others"
	}
	e.Cached = min(e.Cached, e.Input)
	e.Output = max(e.Output, 0)
	return errors.Join(faults[:]...)
}

func (f *accessLog) finish(entries []*entry, r *Recording) error {
	r.warn(assumeOutputs(entries) == len(entries), "the log lacks output_tokens, so each response is assumed to have %d tokens", assumedOutput)
	var engines engineNumbers
	for _, e := range entries {
		e.Engine = engines.of(e.group)
	}
	guessPrefixes(entries)
	r.Format = "access log of kvca serve"
	r.HasCachedTokens = true
	if slices.Contains(policy.PolicyNames(), f.policy) {
		r.Fleet.Policy = f.policy
	}
	r.warn(true, "an access log has no prompts, and shared prefixes are guessed from their cached tokens, %s; kvca record knows what the caches missed", upperBound)
	r.caveat(true, CaveatUpperBound)
	r.warn(true, "each node logs only its own requests: for a cluster, the file must have the access logs of all nodes")
	return nil
}
