package config

import (
	"cmp"
	"fmt"
	"slices"
	"strings"

	"kvca/state/cbr"
)

// fieldPlace is where a field is moved in the CBR.
type fieldPlace func(*cbr.Options) *[]string

func fieldOut(o *cbr.Options) *[]string    { return &o.Out }
func fieldIn(o *cbr.Options) *[]string     { return &o.In }
func fieldBehind(o *cbr.Options) *[]string { return &o.Behind }

// addField makes the setter of a field's place in the CBR. Fields hold no =, models may.
func addField(place fieldPlace) setter {
	return func(s *Settings, v string) error {
		model, field := "", v
		if i := strings.LastIndex(v, "="); i >= 0 {
			model, field = v[:i], v[i+1:]
		}
		if field == "" || strings.HasPrefix(v, "=") {
			return fmt.Errorf("%q: want FIELD or MODEL=FIELD", v)
		}
		list, alone := place(s.fieldsOf(model)), cbr.Options{}
		*list = append(*list, field)
		*place(&alone) = []string{field}
		return checkFields(alone)
	}
}

// setOrder sets in which order a model's template prints tools and system text.
func setOrder(s *Settings, v string) error {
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

func checkFields(options cbr.Options) error {
	_, err := cbr.Compile(options)
	return err
}

// compileRules makes the rules of each model. What is said of every model holds
// for the named ones too.
func (s *Settings) compileRules() (faults []error) {
	s.Proxy.Rules = make(map[string]*cbr.Rules, len(s.fields))
	all := s.fields[""]
	for model, own := range s.fields {
		options := *own
		if model != "" && all != nil {
			options.Out = append(append([]string(nil), all.Out...), own.Out...)
			options.In = append(append([]string(nil), all.In...), own.In...)
			options.Behind = append(append([]string(nil), all.Behind...), own.Behind...)
			options.Order = cmp.Or(own.Order, all.Order)
		}
		rules, err := cbr.Compile(options)
		if err != nil && checkEach(options) {
			faults = append(faults, fmt.Errorf("cbr_in: model %q: %w", model, err))
		}
		s.Proxy.Rules[model] = rules
	}
	return faults
}

// checkEach is whether every field is fine by itself, so that a fault lies in
// their combination and has not been reported with the field.
func checkEach(options cbr.Options) bool {
	for _, name := range options.Out {
		if checkFields(cbr.Options{Out: []string{name}}) != nil {
			return false
		}
	}
	for _, name := range options.In {
		if checkFields(cbr.Options{In: []string{name}}) != nil {
			return false
		}
	}
	for _, name := range options.Behind {
		if checkFields(cbr.Options{Behind: []string{name}}) != nil {
			return false
		}
	}
	return true
}

// fieldsOf are the changes to the CBR of one model.
func (s *Settings) fieldsOf(model string) *cbr.Options {
	if s.fields[model] == nil {
		s.fields[model] = new(cbr.Options)
	}
	return s.fields[model]
}

// fieldsText is all changes to what the CBR leaves out, the same for the same
// changes in any order.
func (s *Settings) fieldsText() string {
	var lines []string
	for model, options := range s.fields {
		for _, field := range options.Out {
			lines = append(lines, fmt.Sprintf("out %q %q", model, field))
		}
		for _, field := range options.In {
			lines = append(lines, fmt.Sprintf("in %q %q", model, field))
		}
		for _, field := range options.Behind {
			lines = append(lines, fmt.Sprintf("behind %q %q", model, field))
		}
		if options.Order != cbr.DefaultOrder {
			lines = append(lines, fmt.Sprintf("order %q %d", model, options.Order))
		}
	}
	slices.Sort(lines)
	return strings.Join(lines, "\n")
}
