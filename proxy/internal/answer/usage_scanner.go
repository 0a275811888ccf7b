package answer

import "bytes"

// maxUsageObject bounds what is kept of a text behind the name "usage", in bytes. The
// object has under 600 in all engines.
const maxUsageObject = 2 << 10

// usageScanner finds what an engine reports of a prompt in a JSON text that comes in
// pieces, wherever it stands, and keeps little of the text. The last report counts.
type usageScanner struct {
	kept  []byte // the last bytes, which may begin the name; or all from the name on
	found bool   // kept begins with the name
	seen  Usage
}

// feed takes the next piece. It is not kept.
func (s *usageScanner) feed(b []byte) {
	for len(b) > 0 {
		if s.found {
			n := min(len(b), maxUsageObject-len(s.kept))
			s.kept, b = append(s.kept, b[:n]...), b[n:]
			if len(s.kept) == maxUsageObject {
				s.parseKept()
			}
			continue
		}
		if edge := min(len(b), len(usageKey)-1); len(s.kept) > 0 { // the name may lie across two pieces
			both := append(s.kept, b[:edge]...)
			if at := bytes.Index(both, usageKey); at >= 0 {
				s.kept, s.found = append(s.kept[:0], both[at:]...), true
				b = b[edge:]
				continue
			}
		}
		at := bytes.Index(b, usageKey)
		if at < 0 {
			s.keepEnd(b)
			return
		}
		s.kept, s.found = append(s.kept[:0], usageKey...), true
		b = b[at+len(usageKey):]
	}
}

// keepEnd keeps as much of the text's end as may begin the name.
func (s *usageScanner) keepEnd(b []byte) {
	const most = len(`"usage"`) - 1
	if len(b) < most {
		b = append(s.kept, b...)
	}
	s.kept = append(s.kept[:0], b[max(0, len(b)-most):]...)
}

// parseKept reads what was kept. A name without numbers behind it changes nothing, such as
// that of a null.
func (s *usageScanner) parseKept() {
	if u := ParseUsage(s.kept); s.found && u.Prompt > 0 {
		s.seen = u
	}
	s.kept, s.found = s.kept[:0], false
}

// end returns what was reported, once the text has gone by; its prompt is 0 where nothing was.
func (s *usageScanner) end() Usage {
	s.parseKept()
	return s.seen
}
