package tenant

import (
	"errors"
	"fmt"
	"regexp"
	"strings"
	"time"
)

const wantExpiry = "a day such as 2027-01-31, through which the key is valid, or a time such as 2027-01-31T18:00:00Z"

// errNoDate does not quote the text, which may be a key in the wrong place.
var errNoDate = errors.New("is not a date: want " + wantExpiry)

var (
	// dayAndTime splits a text before its time of day.
	dayAndTime = regexp.MustCompile(`^(.*?)(?:T|,? +)(\d{1,2}:\d\d.*)$`)
	// daySeparators matches the separators between day, month and year, with the th of 30th.
	daySeparators = regexp.MustCompile(`(\d)(?:ST|ND|RD|TH)?[-/., ]+|[-/., ]+`)
	// numbersWithYearLast matches a day, a month and a year whose order is not known.
	numbersWithYearLast = regexp.MustCompile(`^(\d\d?) (\d\d?) (\d{4})$`)
	// shortYear matches a date without a year of four digits.
	shortYear = regexp.MustCompile(`^(\d\d?|[A-Z]{3,9}) (\d\d?|[A-Z]{3,9}) \d\d?$`)
)

// dayLayouts are the forms of a day that show their order, with spaces for separators.
var dayLayouts = []string{"2006 1 2", "20060102", "2 Jan 2006", "2 January 2006", "Jan 2 2006", "January 2 2006", "2006 Jan 2"}

// setExpiry reads a time with its zone, or a day, which means the end of that day in UTC.
func (k *key) setExpiry(text string) (err error) {
	k.expires, err = parseExpiry(strings.ToUpper(strings.Join(strings.Fields(text), " ")))
	if err == nil && k.expires.IsZero() { // that would mean never
		return errNoDate
	}
	return err
}

// parseExpiry reads a text in upper case with single spaces. It accepts the forms of a date that
// people and spreadsheets write, if they can mean only one day: 2027-01-31, 2027/1/31, 31 Jan 2027,
// January 31, 2027, 31.01.2027 and 01/31/2027. It rejects 01/02/2027, and 31.01.27.
func parseExpiry(text string) (time.Time, error) {
	clock := ""
	if parts := dayAndTime.FindStringSubmatch(text); parts != nil {
		text, clock = parts[1], parts[2]
	}
	day, err := parseDay(text)
	switch {
	case err != nil:
		return time.Time{}, err
	case clock == "":
		return day.AddDate(0, 0, 1), nil
	}
	return parseTimeOn(day, clock)
}

// parseDay returns the start of a day in UTC.
func parseDay(text string) (time.Time, error) {
	spaced := strings.TrimSpace(daySeparators.ReplaceAllString(text, "$1 "))
	for _, layout := range dayLayouts {
		if day, err := time.Parse(layout, spaced); err == nil {
			return day, nil
		}
	}
	if shortYear.MatchString(spaced) {
		return time.Time{}, errors.New("is ambiguous, since its year does not have four digits: want " + wantExpiry)
	}
	numbers := numbersWithYearLast.FindStringSubmatch(spaced)
	if numbers == nil {
		return time.Time{}, errNoDate
	}
	dayFirst, dayFirstErr := time.Parse("2 1 2006", spaced)
	monthFirst, monthFirstErr := time.Parse("1 2 2006", spaced)
	switch {
	case dayFirstErr != nil && monthFirstErr != nil:
		return time.Time{}, errNoDate
	case dayFirstErr != nil:
		return monthFirst, nil
	case monthFirstErr != nil || dayFirst.Equal(monthFirst):
		return dayFirst, nil
	}
	return time.Time{}, fmt.Errorf("%q is ambiguous, since the day or the month may come first: want %s or %s",
		text, dayFirst.Format(time.DateOnly), monthFirst.Format(time.DateOnly))
}

// parseTimeOn reads a time of day. It rejects one without a zone, which may be the writer's local
// time.
func parseTimeOn(day time.Time, clock string) (time.Time, error) {
	text := day.Format(time.DateOnly) + "T" + strings.NewReplacer(" ", "", "UTC", "Z", "GMT", "Z").Replace(clock)
	for _, layout := range []string{"15:04:05", "15:04", "3:04:05PM", "3:04PM"} {
		layout = time.DateOnly + "T" + layout
		for _, zone := range []string{"Z07:00", "Z0700", "Z07"} {
			if at, err := time.Parse(layout+zone, text); err == nil {
				return at, nil
			}
		}
		if at, err := time.Parse(layout, text); err == nil {
			return time.Time{}, fmt.Errorf("is ambiguous, since its time has no zone: want %s for UTC, an offset such as +01:00 in place of Z, or only the day",
				at.Format(time.RFC3339))
		}
	}
	return time.Time{}, errNoDate
}
