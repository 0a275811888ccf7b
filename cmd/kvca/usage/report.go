package usage

import (
	"bufio"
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

// WriteTable prints the rows and their sum for a reader.
func (r *Report) WriteTable(out io.Writer) error {
	if len(r.Rows) == 0 {
		_, err := fmt.Fprintln(out, "No request has used tokens in that time.")
		return err
	}
	total := Row{Names: make([]string, len(r.By))}
	total.Names[0] = "(all)"
	w := tabwriter.NewWriter(out, 0, 0, 2, ' ', 0)
	titles := append(slices.Clone(r.By), "requests", "prompt", "cached", "output")
	if r.HasCosts {
		titles = append(titles, "cost")
	}
	if isByKey(r.By) {
		titles = append(titles, "note")
	}
	fmt.Fprintln(w, strings.ToUpper(strings.Join(titles, "\t")))
	for _, row := range r.Rows {
		total.add(&row.Tokens)
		total.Cost += row.Cost
		fmt.Fprintln(w, r.tableLine(&row))
	}
	fmt.Fprintln(w, r.tableLine(&total))
	if total.EstimatedPrompt+total.EstimatedCached+total.EstimatedOutput > 0 {
		fmt.Fprintf(w, "\n~ includes KVCA's estimates: in all, %d prompt, %d cached and %d output tokens.\n",
			total.EstimatedPrompt, total.EstimatedCached, total.EstimatedOutput)
	}
	return w.Flush()
}

func (r *Report) tableLine(row *Row) string {
	cells := row.tableCells(r.HasCosts)
	if isByKey(r.By) {
		cells = append(cells, textCell(row.Note))
	}
	return strings.Join(cells, "\t")
}

func textCell(text string) string { return printable.Line(cmp.Or(text, "-")) }

func (r *Row) tableCells(hasCost bool) (cells []string) {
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
	if hasCost {
		cells = append(cells, fmt.Sprintf("%.2f", r.Cost))
	}
	return cells
}

// figureNames are the names of Row.figures.
var figureNames = []string{
	"requests", "prompt_tokens", "cached_tokens", "output_tokens", "estimated_prompt_tokens", "estimated_cached_tokens", "estimated_output_tokens", "cost",
}

// noteName is the name of Row.Note in JSON and CSV. It is the last column, so that the figures keep
// their positions.
const noteName = "key_note"

// figures returns the row's numbers. The cost is left out without prices.
func (r *Row) figures(hasCost bool) (list []string) {
	for _, n := range []int64{r.Requests, r.Prompt, r.Cached, r.Output, r.EstimatedPrompt, r.EstimatedCached, r.EstimatedOutput} {
		list = append(list, strconv.FormatInt(n, 10))
	}
	if hasCost {
		list = append(list, strconv.FormatFloat(r.Cost, 'f', 6, 64))
	}
	return list
}

// WriteJSON prints a list with an object for each row.
func (r *Report) WriteJSON(out io.Writer) error {
	w := bufio.NewWriter(out)
	w.WriteString("[")
	for i, row := range r.Rows {
		fields := make(map[string]any)
		for j, name := range row.Names {
			fields[r.By[j]] = name
		}
		for j, figure := range row.figures(r.HasCosts) {
			fields[figureNames[j]] = json.Number(figure)
		}
		if isByKey(r.By) {
			fields[noteName] = row.Note
		}
		object, err := json.Marshal(fields)
		if err != nil {
			return err
		}
		if i > 0 {
			w.WriteString(",")
		}
		w.WriteString(printable.Line(string(object)))
	}
	w.WriteString("]\n")
	return w.Flush() // it reports the error of any write
}

// WriteCSV prints the rows for a spreadsheet.
func (r *Report) WriteCSV(out io.Writer) error {
	titles := slices.Concat(r.By, figureNames[:len(new(Row).figures(r.HasCosts))])
	if isByKey(r.By) {
		titles = append(titles, noteName)
	}
	w := csv.NewWriter(out)
	w.Write(titles)
	for _, row := range r.Rows {
		cells := slices.Clone(row.Names)
		for i, column := range r.By {
			if column != "day" && column != "month" {
				cells[i] = asText(cells[i])
			}
		}
		cells = append(cells, row.figures(r.HasCosts)...)
		if isByKey(r.By) {
			cells = append(cells, asText(row.Note))
		}
		w.Write(cells)
	}
	w.Flush()
	return w.Error() // it reports the error of any write
}

// asText puts an apostrophe before a name that a spreadsheet could take for a formula or a number,
// such as =1+2 or 12e34567. It also escapes the semicolon, at which some spreadsheets begin a new
// cell.
func asText(name string) string {
	name = strings.ReplaceAll(printable.Line(name), ";", `\u003b`)
	if first, _ := utf8.DecodeRuneInString(name); name != "" && !unicode.IsLetter(first) {
		return "'" + name
	}
	return name
}
