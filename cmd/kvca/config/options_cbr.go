package config

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"kvca/state/cbr"
)

// fieldPlace selects one of the CBR's field lists.
type fieldPlace func(*cbr.Options) *[]string

func fieldOut(o *cbr.Options) *[]string    { return &o.Out }
func fieldIn(o *cbr.Options) *[]string     { return &o.In }
func fieldBehind(o *cbr.Options) *[]string { return &o.Behind }

// addField returns a setter for [MODEL=]FIELD. Only the model may contain =.
func (s *Settings) addField(place fieldPlace) setter {
	return func(v string) error {
		model, field := "", v
		if i := strings.LastIndex(v, "="); i >= 0 {
			model, field = v[:i], v[i+1:]
		}
		if field == "" || strings.HasPrefix(v, "=") {
			return fmt.Errorf("%q: want FIELD or MODEL=FIELD", v)
		}
		var alone cbr.Options
		*place(&alone) = []string{field}
		if _, err := cbr.Compile(alone); err != nil {
			return err
		}
		list := place(s.fieldsOf(model))
		*list = append(*list, field)
		return nil
	}
}

// setOrder sets in which order a model's template prints tools and system text.
func (s *Settings) setOrder(v string) error {
	model, name := "", v
	if i := strings.LastIndex(v, "="); i >= 0 {
		model, name = v[:i], v[i+1:]
	}
	order, ok := cbr.ParseOrder(name)
	if !ok || strings.HasPrefix(v, "=") {
		return fmt.Errorf("%q: want ORDER or MODEL=ORDER, the order one of %s", v, strings.Join(cbr.OrderNames, ", "))
	}
	s.fieldsOf(model).Order = order
	return nil
}

// compileRules compiles each model's CBR rules, which include those given for all models.
func (s *Settings) compileRules() (faults []error) {
	s.Proxy.Rules = make(map[string]*cbr.Rules, len(s.fields))
	all := s.fields[""]
	for model, own := range s.fields {
		options := *own
		if model != "" && all != nil {
			options.Out = slices.Concat(all.Out, own.Out)
			options.In = slices.Concat(all.In, own.In)
			options.Behind = slices.Concat(all.Behind, own.Behind)
			options.Order = cmp.Or(own.Order, all.Order)
		}
		rules, err := cbr.Compile(options)
		if err != nil { // each field is valid alone
			faults = append(faults, fmt.Errorf("cbr_in: model %q: %w", model, err))
		}
		s.Proxy.Rules[model] = rules
	}
	return faults
}

// fieldsOf returns a model's CBR options, creating them if needed.
func (s *Settings) fieldsOf(model string) *cbr.Options {
	if s.fields[model] == nil {
		s.fields[model] = new(cbr.Options)
	}
	return s.fields[model]
}

// fieldsText returns all CBR options in a canonical form, for comparison between nodes.
func (s *Settings) fieldsText() string {
	var lines []string
	for model, options := range s.fields {
		for place, fields := range map[string][]string{"out": options.Out, "in": options.In, "behind": options.Behind} {
			for _, field := range fields {
				lines = append(lines, fmt.Sprintf("%s %q %q", place, model, field))
			}
		}
		if options.Order != cbr.DefaultOrder {
			lines = append(lines, fmt.Sprintf("order %q %d", model, options.Order))
		}
	}
	slices.Sort(lines)
	return strings.Join(lines, "\n")
}
