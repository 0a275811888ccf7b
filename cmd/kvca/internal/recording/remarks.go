package recording

import (
	"fmt"
	"slices"
	"strconv"
	"strings"
)

// namedLines is how many lines a remark names.
const namedLines = 3

// skipError says why a line is no request to play. The file is read on.
type skipError struct {
	// reason is one of a few fixed texts, so that lines can be counted by it.
	reason string
	cause  error // nil if the reason says all
	// damaged says that the line should have been a request.
	damaged bool
	// noLoad says that the line is known to be no work for engines. Any other leaves a request out of the plan.
	noLoad bool
}

func (e skipError) Error() string {
	if e.damaged {
		return e.cause.Error()
	}
	return e.reason
}

func (e skipError) Unwrap() error { return e.cause }

// remark counts the lines that were skipped, or completed, for one reason.
type remark struct {
	text  string
	count int
	first []string // numbers of lines
}

// remarks are in the order of their first lines.
type remarks []remark

func (all *remarks) add(text string, number int) {
	i := slices.IndexFunc(*all, func(r remark) bool { return r.text == text })
	if i < 0 {
		i = len(*all)
		*all = append(*all, remark{text: text})
	}
	r := &(*all)[i]
	r.count++
	if r.count <= namedLines {
		r.first = append(r.first, strconv.Itoa(number))
	}
}

func (all remarks) sentences() (sentences []string) {
	for _, r := range all {
		lines := "1 line (" + r.first[0] + ") is"
		if r.count > 1 {
			numbers := strings.Join(r.first, ", ")
			if r.count > namedLines {
				numbers += ", ..."
			}
			lines = fmt.Sprintf("%d lines (%s) are", r.count, numbers)
		}
		sentences = append(sentences, lines+" "+r.text)
	}
	return sentences
}
