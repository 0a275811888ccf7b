package usage

import (
	"fmt"
	"maps"
	"math"
	"slices"
	"strconv"
	"strings"
)

// Price is for a million tokens.
type Price struct{ Uncached, Cached, Output float64 }

func (p Price) cost(t *Tokens) float64 {
	return (float64(t.Prompt-t.Cached)*p.Uncached + float64(t.Cached)*p.Cached + float64(t.Output)*p.Output) / 1e6
}

// Prices has the price of each model by its name. A report without prices has no costs.
type Prices map[string]Price

// otherModels is the name in Prices for all models that are not listed.
const otherModels = ""

// ParsePrices reads the values of --price, such as uncached=2,output=8 and
// llama3:8b:uncached=1,output=4.
func ParsePrices(values []string) (Prices, error) {
	prices := make(Prices)
	for _, value := range slices.DeleteFunc(slices.Clone(values), func(value string) bool { return value == "" }) {
		colon := strings.LastIndexByte(value, ':') // a model's name may have colons too
		model := value[:max(colon, 0)]
		price, ok := parsePrice(value[colon+1:])
		if !ok || colon == 0 {
			return nil, fmt.Errorf("--price %q: want prices for a million tokens, with a decimal point, as in uncached=2,cached=0.2,output=8 or MODEL:uncached=1,output=4", value)
		}
		if _, isSet := prices[model]; isSet {
			return nil, fmt.Errorf("--price %q repeats an earlier one: want one --price for each model, and at most one without a model", value)
		}
		prices[model] = price
	}
	return prices, nil
}

// parsePrice gives cached tokens the price of uncached ones, unless they have their own.
func parsePrice(text string) (Price, bool) {
	parts := make(map[string]float64)
	for part := range strings.SplitSeq(strings.ReplaceAll(text, " ", ""), ",") {
		name, number, _ := strings.Cut(part, "=")
		price, err := strconv.ParseFloat(number, 64)
		if err != nil || !(price >= 0 && price < math.MaxInt32) {
			return Price{}, false
		}
		parts[name] = price
	}
	if _, ok := parts["cached"]; !ok {
		parts["cached"] = parts["uncached"]
	}
	return Price{parts["uncached"], parts["cached"], parts["output"]}, slices.Equal(slices.Sorted(maps.Keys(parts)), []string{"cached", "output", "uncached"})
}

// pricedAs returns the name under which a model's price is looked up. A model without any price
// keeps its name, which check then reports.
func (p Prices) pricedAs(model []byte) []byte {
	_, hasOwn := p[string(model)]
	if _, hasDefault := p[otherModels]; len(p) == 0 || hasDefault && !hasOwn {
		return []byte(otherModels)
	}
	return model
}

// check compares the prices with the names that pricedAs has returned. A price that was never used
// may have a mistyped name.
func (p Prices) check(used map[string]bool) (warnings []string, err error) {
	var unpriced []string
	for _, model := range slices.Sorted(maps.Keys(used)) {
		if _, ok := p[model]; !ok && len(p) > 0 {
			unpriced = append(unpriced, strconv.Quote(model))
		}
	}
	if unpriced != nil {
		return nil, fmt.Errorf("there is no price for %s: want --price MODEL:PRICES for each model, or one --price without a model for all others", shortList(unpriced))
	}
	for _, model := range slices.Sorted(maps.Keys(p)) {
		if model != otherModels && !used[model] {
			warnings = append(warnings, fmt.Sprintf("the model %q has a price, but no request in that time: check its name with --by model", model))
		}
	}
	return warnings, nil
}
