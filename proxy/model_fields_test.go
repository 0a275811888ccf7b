package proxy

import "testing"

// An adapter is a model like any other, whichever member of the body it is named in.
func TestAdaptersBesideTheModelAreHeldAgainstTheTenantsModels(t *testing.T) {
	g := newRig(t, 1, with(func(c *rigConfig) {
		c.Tenants = people{"key": {Name: "acme", Models: []string{"m", "our-*"}}, "all": {Name: "all"}}
	}))
	send := func(status int, key, more string) string {
		return g.expect(status, "/v1/chat/completions", `{"model":"m","messages":[{"role":"user","content":"hi"}]`+more+`}`, "Authorization", "Bearer "+key)
	}
	for _, more := range []string{``, `,"lora_path":"our-lora"`, `,"lora_path":null`, `,"lora_path":["our-a",null]`, `,"lora":[]`, `,"parameters":{"adapter_id":"our-lora"}`, `,"parameters":null`} {
		send(200, "key", more)
	}
	for _, more := range []string{
		`,"lora_path":"secret"`, `,"LoRA_Path":"secret"`, `,"lora\u005fpath":"secret"`, `,"lora_path":["our-a","secret"]`, `,"lora_path":"our-a","lora_path":"secret"`,
		`,"lora":[{"id":0,"scale":1}]`, `,"adapter_id":"secret"`, `,"parameters":{"a":1,"adapter_id":"secret"}`,
	} {
		if code := codeOf(t, send(403, "key", more)); code != "model_not_allowed" {
			t.Errorf("%s: code %s", more, code)
		}
		send(200, "all", more)
	}
}
