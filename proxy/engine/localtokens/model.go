package localtokens

import (
	"errors"
	"fmt"
	"os"
	"path/filepath"
	"slices"

	"kvca/proxy/engine/template"
	"kvca/proxy/engine/template/jinja"
	"kvca/proxy/engine/tokenizer"
	"kvca/proxy/filewatch"
)

// Model is a model's tokenizer and chat templates.
type Model struct {
	tokens   *tokenizer.Tokenizer
	chat     *template.Template // nil: noChat says why
	withTool *template.Template // for requests with tools, nil: the same
	noChat   error
	noText   error // why text can't be tokenized with special tokens around, if so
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
