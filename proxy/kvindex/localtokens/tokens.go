package localtokens

import (
	"cmp"
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"
	"strings"
	"sync"

	"kvca/internal/filewatch"
	"kvca/proxy/backend/bodyfilter"
	"kvca/proxy/kvindex/template"
	"kvca/proxy/kvindex/template/jinja"
	"kvca/proxy/kvindex/tokenizer"
	"kvca/state/cbr"
)

// Model is a model's tokenizer and chat templates.
type Model struct {
	tokens   *tokenizer.Tokenizer
	chat     *template.Template // if nil, noChat says why
	withTool *template.Template // for requests with tools; if nil, chat is used
	noChat   error
	noText   error // why special tokens can't be added to a text, or nil
}

// maxConfig bounds each file but the tokenizer's, in bytes.
const maxConfig = 8 << 20

// Open reads the files of a model. Without a chat template, or with one that can't be
// used, it is still good for completions.
func Open(dir string) (*Model, error) {
	tokens, err := tokenizer.Load(filepath.Join(dir, "tokenizer.json"))
	if err != nil {
		return nil, err
	}
	config, err := readConfig(dir, "tokenizer_config.json")
	if err != nil {
		return nil, err
	}
	m := &Model{tokens: tokens}
	if config.Value("add_bos_token") == jinja.Value(true) && len(tokens.Special()) == 0 {
		m.noText = errors.New("tokenizer_config.json wants a token before the text that tokenizer.json doesn't add: versions of engines differ")
	}
	if m.noChat = checkUsesTemplate(dir); m.noChat == nil {
		m.noChat = m.readTemplates(dir, config)
	}
	return m, nil
}

// Tokens returns the tokens of a request's prompt, or of the first one if there are several. Only
// requests with the same cache salt save each other work.
func (m *Model) Tokens(endpoint cbr.Endpoint, body bodyfilter.Text, salt string) ([]uint32, error) {
	switch endpoint {
	case cbr.Chat:
		return m.chatTokens(body, salt)
	case cbr.Completions:
		return m.completionTokens(body.Data, salt)
	}
	return nil, fmt.Errorf("%w: requests to %s", template.ErrUnsupported, endpoint)
}

func (m *Model) chatTokens(body bodyfilter.Text, salt string) ([]uint32, error) {
	if m.noChat != nil {
		return nil, fmt.Errorf("%w: %w", template.ErrUnsupported, m.noChat)
	}
	request, err := template.ReadRequest(body, salt)
	if err != nil {
		return nil, err
	}
	chat := m.chat
	if tools := request.Value("tools"); tools != nil && m.withTool != nil {
		chat = m.withTool
	}
	prompt, err := chat.RenderRequest(request, len(body.Data))
	if err != nil {
		return nil, err
	}
	return m.encode(request, prompt, false, salt)
}

// unsupportedFields are fields of a completion request that change its prompt in ways that only the
// engine knows.
var unsupportedFields = []string{"prompt_embeds", "truncate_prompt_tokens", "truncation_side"}

func (m *Model) completionTokens(body []byte, salt string) ([]uint32, error) {
	v, err := jinja.ReadJSON(body)
	if err != nil {
		return nil, fmt.Errorf("request: %w", err)
	}
	request, ok := v.(*jinja.Dict)
	if !ok {
		return nil, errors.New("request: want a JSON object")
	}
	if err := template.CheckSupported(request, unsupportedFields); err != nil {
		return nil, err
	}
	prompt := request.Value("prompt")
	list, ok := prompt.(*jinja.List)
	if ok && len(list.Items) > 0 {
		if _, number := list.Items[0].(int64); number {
			return m.parseIDs(list)
		}
		prompt = list.Items[0]
		if ids, ok := prompt.(*jinja.List); ok {
			return m.parseIDs(ids)
		}
	}
	s, ok := prompt.(string)
	if !ok {
		return nil, errors.New("prompt: want a string, token ids, or an array of those")
	}
	return m.encode(request, s, true, salt)
}

// encode tokenizes s. The request's add_special_tokens overrides addSpecial, the endpoint's
// default.
func (m *Model) encode(request *jinja.Dict, s string, addSpecial bool, salt string) ([]uint32, error) {
	switch v := request.Value("add_special_tokens"); v := v.(type) {
	case nil:
	case bool:
		addSpecial = v
	default:
		return nil, errors.New("add_special_tokens: want a boolean")
	}
	if addSpecial && m.noText != nil {
		return nil, fmt.Errorf("%w: %w", template.ErrUnsupported, m.noText)
	}
	buffer := idBuffers.Get().(*[]uint32)
	defer idBuffers.Put(buffer)
	ids, err := m.tokens.Append((*buffer)[:0], s, addSpecial, salt)
	if err != nil {
		return nil, fmt.Errorf("%w: %w", template.ErrUnsupported, err)
	}
	if cap(ids) <= maxPooledIDs {
		*buffer = ids
	}
	return slices.Clone(ids), nil // without spare capacity, since the caller caches it
}

// idBuffers hold the tokens of a prompt while their number is unknown.
var idBuffers = sync.Pool{New: func() any { return new([]uint32) }}

// maxPooledIDs keeps one huge prompt from pinning its buffer.
const maxPooledIDs = 1 << 20

// parseIDs converts a prompt that is a list of token ids.
func (m *Model) parseIDs(list *jinja.List) ([]uint32, error) {
	ids := make([]uint32, len(list.Items))
	for i, v := range list.Items {
		id, ok := v.(int64)
		if !ok || id < 0 || id > int64(^uint32(0)) {
			return nil, fmt.Errorf("prompt: item %d: want a token id", i)
		}
		ids[i] = uint32(id)
	}
	return ids, nil
}

// modelsWithoutTemplate are the kinds of models that vLLM has renderers in code for.
var modelsWithoutTemplate = []string{"gpt_oss", "deepseek_v32", "deepseek_v4", "deepseek_v41", "kimi_k3", "kimi_k31"}

func checkUsesTemplate(dir string) error {
	config, err := readConfig(dir, "config.json")
	if err != nil {
		return err
	}
	if kind := config.Text("model_type"); slices.Contains(modelsWithoutTemplate, kind) {
		return fmt.Errorf("engines don't use the chat template of a %s model", kind)
	}
	return nil
}

func (m *Model) readTemplates(dir string, config *jinja.Dict) error {
	special := specialTokens(config)
	source, err := filewatch.Read(filepath.Join(dir, "chat_template.jinja"), maxConfig)
	if err == nil {
		m.chat, err = template.Compile(string(source), special)
		return err
	}
	if !errors.Is(err, os.ErrNotExist) {
		return err
	}
	if named, ok := config.Value("chat_template").(*jinja.List); ok {
		return m.readNamed(named, special)
	}
	if config.Text("chat_template") == "" {
		return errors.New("no chat template")
	}
	m.chat, err = template.Compile(config.Text("chat_template"), special)
	return err
}

// readNamed reads a list of named templates, and keeps "default" and "tool_use".
func (m *Model) readNamed(named *jinja.List, special map[string]string) error {
	for _, v := range named.Items {
		d, ok := v.(*jinja.Dict)
		if !ok {
			return errors.New("chat_template: want objects in the list")
		}
		into := map[string]**template.Template{"default": &m.chat, "tool_use": &m.withTool}[d.Text("name")]
		if into == nil {
			continue
		}
		t, err := template.Compile(d.Text("template"), special)
		if err != nil {
			return err
		}
		*into = t
	}
	if m.chat == nil {
		return errors.New("chat_template: none of the list is named default")
	}
	return nil
}

// specialTokens are those that templates see by name.
func specialTokens(config *jinja.Dict) map[string]string {
	tokens := map[string]string{}
	for _, name := range []string{
		"bos_token", "eos_token", "unk_token", "sep_token", "pad_token", "cls_token", "mask_token",
	} {
		s := config.Text(name)
		if d, ok := config.Value(name).(*jinja.Dict); ok {
			s = d.Text("content")
		}
		if s != "" {
			tokens[name] = s
		}
	}
	return tokens
}

// readConfig reads an object; a file that isn't there is an empty one.
func readConfig(dir, name string) (*jinja.Dict, error) {
	data, err := filewatch.Read(filepath.Join(dir, name), maxConfig)
	if errors.Is(err, os.ErrNotExist) {
		return &jinja.Dict{}, nil
	}
	if err != nil {
		return nil, err
	}
	v, err := jinja.ReadJSON(data)
	if err != nil {
		return nil, fmt.Errorf("read %s: %w", name, err)
	}
	d, ok := v.(*jinja.Dict)
	if !ok {
		return nil, fmt.Errorf("read %s: want an object", name)
	}
	return d, nil
}

// orderProbe is a request whose system text and tool are found again in the prompt.
const orderProbe = `{"messages":[{"role":"system","content":"SYSTEM-TEXT"},{"role":"user","content":"Hello."}],
	"tools":[{"type":"function","function":{"name":"TOOL-NAME","description":"A tool.","parameters":{"type":"object","properties":{}}}}]}`

// Order reports in which order the chat template prints tools and system text, or why that is
// unknown.
func (m *Model) Order() (cbr.Order, error) {
	if m.noChat != nil {
		return cbr.DefaultOrder, m.noChat
	}
	v, err := jinja.ReadJSON([]byte(orderProbe))
	if err != nil {
		return cbr.DefaultOrder, fmt.Errorf("read probe: %w", err)
	}
	prompt, err := cmp.Or(m.withTool, m.chat).RenderRequest(v.(*jinja.Dict), len(orderProbe))
	if err != nil {
		return cbr.DefaultOrder, fmt.Errorf("render probe: %w", err)
	}
	system, tool := strings.Index(prompt, "SYSTEM-TEXT"), strings.Index(prompt, "TOOL-NAME")
	switch {
	case system < 0 || tool < 0:
		return cbr.DefaultOrder, errors.New("the chat template prints no system text or no tools")
	case system < tool:
		return cbr.SystemFirst, nil
	}
	return cbr.ToolsFirst, nil
}
