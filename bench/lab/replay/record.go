package main

import (
	"bufio"
	"cmp"
	"encoding/json"
	"fmt"
	"net/http"
	"os"
	"regexp"
	"slices"
	"strconv"
	"strings"
)

// record is all that was observed of one exchange, by names such as "engine.header.Accept", "client.status" and "bill.output_tokens".
type record map[string]string

var (
	// transportHeaders depend on the clock, or on how the bytes were divided.
	transportHeaders = []string{"Date", "Content-Length", "Connection", "Keep-Alive"}
	// randomHeaders have another value in each run, so only their presence is recorded.
	randomHeaders = []string{"Cdn-Loop", "Sec-Websocket-Key", "X-Forwarded-Host", "X-Kvca-Backend"}
)

func (r record) addHeader(prefix string, header http.Header) {
	for name, values := range header {
		switch {
		case slices.Contains(transportHeaders, name):
		case slices.Contains(randomHeaders, name):
			r[prefix+name] = "present"
		default:
			r[prefix+name] = maskRandom(strings.Join(values, ", "))
		}
	}
}

// addRequestBody records each top-level field of a JSON body byte for byte, and any other body as a whole.
func (r record) addRequestBody(body []byte) {
	fields := parseFields(body)
	if fields == nil {
		r["engine.body"] = string(body)
	}
	for name, value := range fields {
		r["engine.body."+name] = maskRandom(string(value))
	}
}

// randomText matches what a gateway makes anew in each run: the suffix of an attempt's id, and the id of a stored response.
var randomText = regexp.MustCompile(`(replay\d{4}-|resp_)[0-9a-z]{8,}\b`)

func maskRandom(text string) string { return randomText.ReplaceAllString(text, "${1}RANDOM") }

// logLine has the fields of the access log that a bill depends on.
type logLine struct {
	RequestID       string `json:"request_id"`
	Tenant          string `json:"tenant"`
	Model           string `json:"model"`
	Status          int    `json:"status"`
	End             string `json:"end"`
	Prompt          int    `json:"prompt_tokens"`
	Cached          int    `json:"cached_tokens"`
	Output          int    `json:"output_tokens"`
	PromptEstimated bool   `json:"prompt_estimated"`
	OutputEstimated bool   `json:"output_estimated"`
}

// estimate stands for a count that the gateway has estimated.
const estimate = "an estimate"

// addBill records one line of the access log. The size of an estimate is left out, since it depends on what the gateway has learned.
func (r record) addBill(line logLine) {
	count := func(tokens int, isEstimate bool) string {
		if isEstimate {
			return estimate
		}
		return strconv.Itoa(tokens)
	}
	lines, _ := strconv.Atoi(cmp.Or(r["bill.lines"], "0"))
	r["bill.lines"] = strconv.Itoa(lines + 1)
	r["bill.tenant"] = line.Tenant
	r["bill.model"] = line.Model
	r["bill.status"] = strconv.Itoa(line.Status)
	r["bill.end"] = line.End
	r["bill.prompt_tokens"] = count(line.Prompt, line.PromptEstimated)
	r["bill.cached_tokens"] = count(line.Cached, line.PromptEstimated)
	r["bill.output_tokens"] = count(line.Output, line.OutputEstimated)
}

// addBills adds each line of an access log to the record of its request.
func addBills(path string, records map[string]record) error {
	file, err := os.Open(path)
	if err != nil {
		return fmt.Errorf("read the access log: %w", err)
	}
	defer file.Close()
	lines := bufio.NewScanner(file)
	for lines.Scan() {
		var line logLine
		if err := json.Unmarshal(lines.Bytes(), &line); err != nil {
			return fmt.Errorf("read the access log: %w", err)
		}
		r := records[line.RequestID]
		if r == nil {
			return fmt.Errorf("the access log has a request that no client sent: %s", lines.Text())
		}
		r.addBill(line)
	}
	return lines.Err()
}

// scriptedBill is the line of the access log that has exactly the engine's counts.
func scriptedBill(x *exchange) logLine {
	line := logLine{Tenant: x.tenant, Model: x.setup.dialect.model, Status: http.StatusOK, End: "whole"}
	if x.api.isSocket {
		line.Status = http.StatusSwitchingProtocols
	}
	r := x.result()
	if x.api.billsPrompt {
		line.Prompt = r.prompt
		line.Cached = r.cached
	}
	if x.api.billsOutput {
		line.Output = r.output
	}
	return line
}
