package finding

import "encoding/json"

// BackendList is a list of backends' ids that, unlike a slice, can be compared with ==. The zero value is empty.
// Its JSON form is an array of strings.
type BackendList struct {
	encoded string // as JSON, "" for none
}

// ListBackends returns the list of these ids.
func ListBackends(ids ...string) BackendList {
	if len(ids) == 0 {
		return BackendList{}
	}
	encoded, _ := json.Marshal(ids) // strings: can't fail
	return BackendList{string(encoded)}
}

// IDs returns a copy of the ids, nil for none.
func (l BackendList) IDs() (ids []string) {
	if l.encoded != "" {
		_ = json.Unmarshal([]byte(l.encoded), &ids) // ListBackends has encoded it
	}
	return ids
}

// MarshalJSON implements json.Marshaler.
func (l BackendList) MarshalJSON() ([]byte, error) { return json.Marshal(l.IDs()) }

// UnmarshalJSON implements json.Unmarshaler.
func (l *BackendList) UnmarshalJSON(data []byte) error {
	var ids []string
	if err := json.Unmarshal(data, &ids); err != nil {
		return err
	}
	*l = ListBackends(ids...)
	return nil
}
