package main

import (
	"fmt"
	"math"
	"reflect"
	"slices"
	"strings"
	"testing"

	"github.com/goccy/go-yaml"
)

const openAPIFile = "docs/admin-api.openapi.yaml"

// openAPI is the part of an OpenAPI 3.1 document that the tests compare with a node.
type openAPI struct {
	Paths      map[string]pathItem `yaml:"paths"`
	Components struct {
		PathItems map[string]pathItem `yaml:"pathItems"`
		Schemas   map[string]*schema  `yaml:"schemas"`
	} `yaml:"components"`
}

type pathItem struct {
	Ref    string     `yaml:"$ref"`
	Get    *operation `yaml:"get"`
	Post   *operation `yaml:"post"`
	Delete *operation `yaml:"delete"`
}

type operation struct {
	RequestBody content            `yaml:"requestBody"`
	Responses   map[string]content `yaml:"responses"` // by status
}

type content struct {
	Content map[string]struct {
		Schema *schema `yaml:"schema"`
	} `yaml:"content"` // by media type
}

// schema is a JSON Schema, but stricter: an object may have only the listed properties, unless it
// has additionalProperties.
type schema struct {
	Ref        string             `yaml:"$ref"`
	Type       any                `yaml:"type"` // a name, a list of names, or nil for any value
	Required   []string           `yaml:"required"`
	Properties map[string]*schema `yaml:"properties"`
	Additional *schema            `yaml:"additionalProperties"`
	Items      *schema            `yaml:"items"`

	seen bool // a value has been checked against it
}

func readOpenAPI(t *testing.T) *openAPI {
	t.Helper()
	var api openAPI
	if err := yaml.Unmarshal([]byte(readPage(t, repository+openAPIFile)), &api); err != nil {
		t.Fatal(err)
	}
	return &api
}

// operations returns the operations by "METHOD path". Paths that refer to one path item share them.
func (api *openAPI) operations() map[string]*operation {
	all := make(map[string]*operation)
	for path, item := range api.Paths {
		if item.Ref != "" {
			item = api.Components.PathItems[strings.TrimPrefix(item.Ref, "#/components/pathItems/")]
		}
		for method, o := range map[string]*operation{"GET": item.Get, "POST": item.Post, "DELETE": item.Delete} {
			if o != nil {
				all[method+" "+path] = o
			}
		}
	}
	return all
}

// check reports where decoded JSON violates s. It marks the schemas that it uses as seen.
func (api *openAPI) check(t *testing.T, where string, s *schema, value any) {
	t.Helper()
	if s == nil {
		t.Errorf("%s: %s does not describe it", where, openAPIFile)
		return
	}
	s.seen = true
	if s.Ref != "" {
		api.check(t, where, api.Components.Schemas[strings.TrimPrefix(s.Ref, "#/components/schemas/")], value)
		return
	}
	if s.Type == nil {
		return
	}
	if !s.allowsTypeOf(value) {
		t.Errorf("%s is %#v, want the type %v", where, value, s.Type)
		return
	}
	switch v := value.(type) {
	case []any:
		for _, element := range v {
			api.check(t, where+"[]", s.Items, element)
		}
	case map[string]any:
		api.checkObject(t, where, s, v)
	}
}

func (api *openAPI) checkObject(t *testing.T, where string, s *schema, object map[string]any) {
	t.Helper()
	for _, name := range s.Required {
		if _, found := object[name]; !found {
			t.Errorf("%s lacks the required member %s", where, name)
		}
	}
	for name, member := range object {
		described := s.Properties[name]
		if described == nil {
			described = s.Additional
		}
		api.check(t, where+"."+name, described, member)
	}
}

func (s *schema) allowsTypeOf(value any) bool {
	allowed := strings.Fields(strings.Trim(fmt.Sprint(s.Type), "[]"))
	if number, ok := value.(float64); ok && number == math.Trunc(number) && slices.Contains(allowed, "integer") {
		return true
	}
	names := map[reflect.Kind]string{
		reflect.Invalid: "null", reflect.Bool: "boolean", reflect.Float64: "number",
		reflect.String: "string", reflect.Slice: "array", reflect.Map: "object",
	}
	return slices.Contains(allowed, names[reflect.ValueOf(value).Kind()])
}

// reportUnseen reports each part of s that no checked value had.
func (s *schema) reportUnseen(t *testing.T, where string) {
	t.Helper()
	if s == nil {
		return
	}
	if !s.seen {
		t.Errorf("%s describes %s, which no answer has", openAPIFile, where)
		return
	}
	for name, property := range s.Properties {
		property.reportUnseen(t, where+"."+name)
	}
	if s.Items != nil && s.Items.Ref == "" {
		s.Items.reportUnseen(t, where+"[]")
	}
}
