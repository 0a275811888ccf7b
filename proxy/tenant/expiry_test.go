package tenant

import (
	"strings"
	"testing"
	"time"
)

func TestExpiryAcceptsEachUnambiguousTimeFormat(t *testing.T) {
	for want, texts := range map[string][]string{
		"2027-02-01T00:00:00Z": {
			"2027-01-31", "2027-1-31", "2027/01/31", "2027.01.31", "20270131", "31.01.2027", "31. 1. 2027", "31/1/2027", "01/31/2027", "1-31-2027",
			"31 Jan 2027", "31-JAN-2027", "31st january 2027", "Jan 31, 2027", "Jan. 31 2027", "January 31st, 2027", "2027-Jan-31", "31\u00a0Jan\u00a02027",
		},
		"2027-08-06T00:00:00Z": {"5 August 2027", "August 5, 2027"},
		"2027-03-04T00:00:00Z": {"03/03/2027"},
		"2027-01-31T18:00:00Z": {
			"2027-01-31T18:00:00Z", "2027-01-31t18:00:00z", "2027-01-31 18:00:00Z", "2027-01-31T18:00Z", "2027-01-31T18:00:00.000Z",
			"2027-01-31 19:00:00 +0100", "2027-01-31 19:00:00+01", "2027-01-31T13:00:00-05:00", "31 Jan 2027 18:00 UTC", "Jan 31, 2027, 6:00 PM GMT",
		},
	} {
		for _, text := range texts {
			var k key
			if err := k.setExpiry(text); err != nil || k.expires.UTC().Format(time.RFC3339) != want {
				t.Errorf("%q: %v, %v; want %s", text, k.expires, err, want)
			}
		}
	}
}

func TestExpiryErrorGivesTheReason(t *testing.T) {
	for want, texts := range map[string][]string{
		"the day or the month may come first: want 2027-02-01 or 2027-01-02": {"01/02/2027", "1.2.2027", "01-02-2027 18:00Z"},
		"its year does not have four digits":                                 {"31.01.27", "27-01-31", "31-Jan-27"},
		"its time has no zone: want 2027-01-31T18:00:00Z for UTC":            {"2027-01-31 18:00", "2027-01-31T18:00:00", "1/31/2027 6:00 PM"},
		"is not a date": {
			"", "soon", "2027-02-30", "31.13.2027", "2027-01", "46418", "1801353600", "2027-01-31 25:00Z", "2027-01-31 18:00 CET", "0001-01-01T00:00:00Z",
		},
	} {
		for _, text := range texts {
			if err := new(key).setExpiry(text); err == nil || !strings.Contains(err.Error(), want) {
				t.Errorf("%q: %v; want %q", text, err, want)
			}
		}
	}
}
