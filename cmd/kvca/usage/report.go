package usage

import (
	"cmp"
	"encoding/csv"
	"encoding/json"
	"fmt"
	"io"
	"slices"
	"strconv"
	"strings"
	"text/tabwriter"
	"unicode"
	"unicode/utf8"

	"kvca/internal/printable"
)

// Prices are for a million tokens.
type Prices struct{ Uncached, Cached, Output float64 }

func (p *Prices) cost(t *Tokens) float64 {
	return (float64(t.Prompt-t.Cached)*p.Uncached + float64(t.Cached)*p.Cached + float64(t.Output)*p.Output) / 1e6
}

// WriteTable prints the rows and their sum for a reader. prices may be nil.
func (r *Report) WriteTable(out io.Writer, prices *Prices) error {
	if len(r.Rows) == 0 {
		_, err := fmt.Fprintln(out, "No request has used tokens in that time.")
		return err
	}
	total := Row{Names: make([]string, len(r.By))}
	total.Names[0] = "(all)"
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	titles := append(slices.Clone(r.By), "requests", "prompt", "cached", "output")
	if prices != nil {
		titles = append(titles, "cost")
	}
	if isByKey(r.By) {
		titles = append(titles, "note")
	}
	fmt.Fprintln(w, strings.ToUpper(strings.Join(titles, "\t")))
	for _, row := range r.Rows {
		total.add(&row.Tokens)
		fmt.Fprintln(w, r.tableLine(&row, prices))
	}
	fmt.Fprintln(w, r.tableLine(&total, prices))
	if total.EstimatedPrompt+total.EstimatedCached+total.EstimatedOutput > 0 {
		fmt.Fprintf(w, "\n~ includes KVCA's estimates: in all, %d prompt, %d cached and %d output tokens.\n",
			total.EstimatedPrompt, total.EstimatedCached, total.EstimatedOutput)
	}
	return w.Flush()
}

func (r *Report) tableLine(row *Row, prices *Prices) string {
	cells := row.tableCells(prices)
	if isByKey(r.By) {
		cells = append(cells, textCell(row.Note))
	}
	return strings.Join(cells, "\t")
}

func textCell(text string) string { return printable.Line(cmp.Or(text, "-")) }

func (r *Row) tableCells(prices *Prices) (cells []string) {
	for _, name := range r.Names {
		cells = append(cells, textCell(name))
	}
	marked := func(tokens, estimated int64) string {
		if estimated > 0 {
			return fmt.Sprint("~", tokens)
		}
		return fmt.Sprint(tokens)
	}
	cells = append(cells, fmt.Sprint(r.Requests), marked(r.Prompt, r.EstimatedPrompt), marked(r.Cached, r.EstimatedCached), marked(r.Output, r.EstimatedOutput))
	if prices != nil {
		cells = append(cells, fmt.Sprintf("%.2f", prices.cost(&r.Tokens)))
	}
	return cells
}

// figureNames are those of Row.figures.
var figureNames = []string{
	"requests", "prompt_tokens", "cached_tokens", "output_tokens", "estimated_prompt_tokens", "estimated_cached_tokens", "estimated_output_tokens", "cost",
}

// noteName is the name of Row.Note in JSON and CSV. It is the last column, so that the figures keep their positions.
const noteName = "key_note"

// figures returns the row's numbers. The cost is left out without prices.
func (r *Row) figures(prices *Prices) (list []string) {
	for _, n := range []int64{r.Requests, r.Prompt, r.Cached, r.Output, r.EstimatedPrompt, r.EstimatedCached, r.EstimatedOutput} {
		list = append(list, strconv.FormatInt(n, 10))
	}
	if prices != nil {
		list = append(list, strconv.FormatFloat(prices.cost(&r.Tokens), 'f', 6, 64))
	}
	return list
}

// WriteJSON prints a list with an object for each row. prices may be nil.
func (r *Report) WriteJSON(out io.Writer, prices *Prices) error {
	list := make([]map[string]any, len(r.Rows))
	for i, row := range r.Rows {
		list[i] = make(map[string]any)
		for j, name := range row.Names {
			list[i][r.By[j]] = name
		}
		for j, figure := range row.figures(prices) {
			list[i][figureNames[j]] = json.Number(figure)
		}
		if isByKey(r.By) {
			list[i][noteName] = row.Note
		}
	}
	return json.NewEncoder(printable.Writer{Out: out}).Encode(list)
}

// WriteCSV prints the rows for a spreadsheet. prices may be nil.
func (r *Report) WriteCSV(out io.Writer, prices *Prices) error {
	lines := [][]string{slices.Concat(r.By, figureNames[:len(new(Row).figures(prices))])}
	if isByKey(r.By) {
		lines[0] = append(lines[0], noteName)
	}
	for _, row := range r.Rows {
		cells := slices.Clone(row.Names)
		for i, column := range r.By {
			if column != "day" && column != "month" {
				cells[i] = asText(cells[i])
			}
		}
		cells = append(cells, row.figures(prices)...)
		if isByKey(r.By) {
			cells = append(cells, asText(row.Note))
		}
		lines = append(lines, cells)
	}
	return csv.NewWriter(out).WriteAll(lines)
}

// asText puts an apostrophe before a name that a spreadsheet could take for a formula or a number, such as =1+2 or 12e34567. It also
// escapes the semicolon, at which some spreadsheets begin a new cell.
func asText(name string) string {
	name = strings.ReplaceAll(printable.Line(name), ";", `\u003b`)
	if first, _ := utf8.DecodeRuneInString(name); name != "" && !unicode.IsLetter(first) {
		return "'" + name
	}
	return name
}
