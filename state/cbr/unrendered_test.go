package cbr

import (
	"strings"
	"testing"
)

func TestUnknownFieldsStandBehindTheLastMessage(t *testing.T) {
	for _, ep := range []Endpoint{Chat, Completions, Responses, Messages} {
		with := func(members string) string {
			body := chatWith(`,"prompt":"p","input":"i"` + members)
			return cbrOf(t, ep, body)
		}
		plain, one, other := with(""), with(`,"safeguards":["a"]`), with(`,"safeguards":["a","b"],"zz":1`)
		if plain != promptOf(one) || plain != promptOf(other) {
			t.Errorf("%s: unknown fields change what comes before them:\n%q\n%q\n%q", ep, plain, one, other)
		}
		if one == plain || one == other || len(one) != len(other) {
			t.Errorf("%s: unknown fields are not told apart by one digest: %q, %q", ep, one, other)
		}
	}
	wantSame(t, Chat, chatWith(`,"b":1,"a":2`), chatWith(`,"a":2.0,"b":1e0`))
}

func TestRenderedFieldsStandBeforeTheMessages(t *testing.T) {
	for _, name := range strings.Fields(`tools tool_choice parallel_tool_calls response_format functions function_call documents
		chat_template chat_template_kwargs reasoning_effort reasoning add_generation_prompt continue_final_message add_special_tokens
		truncate_prompt_tokens truncation_side media_io_kwargs mm_processor_kwargs cache_salt extra_key lora_path input_ids verbosity
		modalities thinking output_config text truncation prompt previous_response_id`) {
		for _, ep := range []Endpoint{Chat, Messages} {
			cbr := cbrOf(t, ep, chatWith(`,"`+name+`":"VALUE"`))
			if at := strings.Index(cbr, name+"\xFEVALUE\xFF"); at < 0 || at > strings.Index(cbr, "\xF7") {
				t.Errorf("%s: %s is at %d of %q", ep, name, at, cbr)
			}
		}
	}
}

func TestOperatorsMoveFields(t *testing.T) {
	rules, err := Compile(Options{Behind: []string{"verbosity", "tool_*", "stop"}, In: []string{"safeguards", "seed"}})
	if err != nil {
		t.Fatal(err)
	}
	plain, _ := encoded(t, Chat, chatWith(""), rules)
	for members, wantBehind := range map[string]bool{
		`,"verbosity":"low"`: true, `,"tool_choice":"auto"`: true, `,"stop":"."`: true, `,"x":1`: true,
		`,"safeguards":[]`: false, `,"seed":1`: false, `,"tools":[]`: false,
	} {
		got, _ := encoded(t, Chat, chatWith(members), rules)
		if got == plain || (promptOf(got) == plain) != wantBehind {
			t.Errorf("%s: %q, want it behind the messages: %v", members, got, wantBehind)
		}
	}
}

// Claude Code puts a line before its system text that changes with each session.
func TestBillingHeaderIsLeftOut(t *testing.T) {
	const a, b = `x-anthropic-billing-header: cc_version=2.1.358.1f0; cch=00000;`, `x-anthropic-billing-header: cc_version=2.1.358.99a;`
	blocks := func(first string) string {
		return `{"model":"m","system":[` + first + `{"type":"text","text":"You are a coder."}],"messages":[{"role":"user","content":"hi"}]}`
	}
	block := func(text string) string { return `{"type":"text","text":"` + text + `","cache_control":{}},` }
	wantSame(t, Messages, blocks(block(a)), blocks(block(b)))
	wantSame(t, Messages, blocks(block(a)), blocks(""))
	wantSame(t, Messages, blocks(block(a+`\nanything`)), blocks(""))
	wantDifferent(t, Messages, blocks(block("so: "+a)), blocks(block("so: "+b)))
	text := func(system string) string { return `{"model":"m","system":"` + system + `"}` }
	wantSame(t, Messages, text(a+`\nYou are`), text(`You are`))
	wantDifferent(t, Messages, text(a+`\nYou are`), text(a+`\nI am`))

	chat := func(role, content string) string {
		return withMessages(`{"role":"` + role + `","name":"n","content":` + content + `}`)
	}
	wantSame(t, Chat, chat("system", `"`+a+`\nYou are"`), chat("system", `"You are"`))
	wantSame(t, Chat, chat("system", `[{"type":"text","text":"`+a+`"},{"type":"text","text":"You are"}]`), chat("system", `"You are"`))
	wantDifferent(t, Chat, chat("system", `"`+a+`\nYou are"`), chat("system", `"`+a+`\nI am"`))
	wantDifferent(t, Chat, chat("user", `"`+a+`\nYou are"`), chat("user", `"You are"`))
	wantDifferent(t, Chat, chat("system", `"You are\n`+a+`"`), chat("system", `"You are"`))
	wantDifferent(t, Chat, withMessages(`{"role":"system","name":"`+a+`","content":"x"}`), withMessages(`{"role":"system","content":"x"}`))
}

// Codex gives each item an id, which no engine renders: a call is known by its call_id.
func TestBookkeepingOfItemsIsLeftOut(t *testing.T) {
	input := func(item string) string {
		return `{"model":"m","input":[{` + item + `},{"role":"user","content":"x"}]}`
	}
	for _, item := range []string{
		`"type":"message","role":"user","content":"a"`,
		`"role":"assistant","content":"a"`,
		`"type":"reasoning","summary":[]`,
		`"type":"function_call","call_id":"c","name":"f","arguments":"{}"`,
		`"type":"custom_tool_call_output","call_id":"c","output":"a"`,
	} {
		for _, more := range []string{`"id":"1"`, `"status":"completed"`, `"internal_chat_message_metadata_passthrough":{"turn":1}`} {
			wantSame(t, Responses, input(item), input(item+`,`+more))
			wantSame(t, Responses, input(item), input(more+`,`+item))
			wantDifferent(t, Chat, withMessages(`{`+item+`}`), withMessages(`{`+item+`,`+more+`}`))
		}
	}
	for _, item := range []string{`"type":"item_reference"`, `"type":"function_call","name":"f"`, `"type":"mcp_approval_request"`} {
		wantDifferent(t, Responses, input(item+`,"id":"1"`), input(item+`,"id":"2"`))
	}
	wantSame(t, Responses, input(`"role":"system","id":"1","content":"x-anthropic-billing-header: a\nb"`), input(`"role":"system","content":"b"`))
}

func TestBoundsOfThinkingAreLeftOut(t *testing.T) {
	with := func(value string) string { return chatWith(`,"thinking":` + value) }
	wantSame(t, Messages, with(`{"type":"enabled","budget_tokens":1000,"display":"omitted"}`), with(`{"budget_tokens":{"a":[2]},"type":"enabled"}`))
	wantDifferent(t, Messages, with(`{"type":"enabled","budget_tokens":1}`), with(`{"type":"disabled"}`))
	wantDifferent(t, Messages, with(`{"type":"enabled"}`), chatWith(""))
}

func TestToolOutputIsContent(t *testing.T) {
	result := func(content string) string {
		return withMessages(`{"role":"user","content":[{"type":"tool_result","tool_use_id":"1","content":` + content + `}]}`)
	}
	wantSame(t, Messages, result(`"a"`), result(`[{"type":"text","text":"a","cache_control":{"type":"ephemeral"}}]`))
	wantDifferent(t, Messages, result(`"a"`), result(`"b"`))
	output := func(output string) string {
		return `{"model":"m","input":[{"type":"function_call_output","call_id":"1","output":` + output + `}]}`
	}
	wantSame(t, Responses, output(`"a"`), output(`[{"type":"input_text","text":"a"}]`))
	wantDifferent(t, Responses, output(`"a"`), output(`"b"`))
}
