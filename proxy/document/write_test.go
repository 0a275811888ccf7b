package document

import (
	"reflect"
	"testing"
)

func TestShortTextsOfPunctuationAreReadBack(t *testing.T) {
	const alphabet = "0a_./:=@%+*-"
	for _, a := range alphabet {
		for _, b := range alphabet {
			for _, c := range alphabet {
				text := Value{Kind: Scalar, Text: "0" + string([]rune{a, b, c})}
				v := Value{Kind: Mapping, Fields: []Field{{Key: text.Text, Value: Value{Kind: Sequence, List: []Value{text, text}}}}}
				again, faults := Read([]byte(v.String()))
				if len(faults) > 0 || !reflect.DeepEqual(withoutLines(v), withoutLines(again)) {
					t.Errorf("%s is read as %v, %v", v, again, faults)
				}
			}
		}
	}
}
