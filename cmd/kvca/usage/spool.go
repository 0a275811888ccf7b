package usage

import (
	"encoding/binary"
	"fmt"
	"os"

	"github.com/zeebo/xxh3"
)

const (
	// partitions divides the requests by their fingerprints. Only one partition is in memory while
	// copies are removed.
	partitions = 256
	// blockBytes is the size of each partition's buffer. All of them together hold about 350,000
	// requests.
	blockBytes = 32 << 10
	// maxEntryBytes bounds an encoded entry.
	maxEntryBytes = 8 + 2 + 5*binary.MaxVarintLen32
)

// entry is a billed line, with the indexes of its row and its node.
type entry struct {
	row, node uint32
	charge
}

// spool collects entries, and releases one for each fingerprint. It writes a full buffer to a
// temporary file, so small logs need none.
//
// A fingerprint has 72 bits here: 8 choose the partition, and 64 are stored. The chance that two of
// a billion requests share one is 1 in 9,000.
type spool struct {
	buffers [partitions][]byte
	blocks  [partitions][]block
	file    *os.File
	size    int64
	entries int64
}

// block is a buffer that was written to the file.
type block struct {
	offset int64
	length int
}

func (s *spool) add(fingerprint xxh3.Uint128, e entry) error {
	partition := fingerprint.Hi % partitions
	b := s.buffers[partition]
	if b == nil {
		b = make([]byte, 0, blockBytes)
	}
	if len(b)+maxEntryBytes > blockBytes {
		s.blocks[partition] = append(s.blocks[partition], block{s.size, len(b)})
		if err := s.write(b); err != nil {
			return fmt.Errorf("logs of this size need a temporary file: set TMPDIR to a writable directory with 25 bytes free for each line: %w", err)
		}
		b = b[:0]
	}
	b = append(binary.LittleEndian.AppendUint64(b, fingerprint.Lo), byte(e.estimated), e.detail)
	for _, n := range [...]uint32{e.row, e.node, e.prompt, e.cached, e.output} {
		b = binary.AppendUvarint(b, uint64(n))
	}
	s.buffers[partition] = b
	s.entries++
	return nil
}

func (s *spool) write(b []byte) (err error) {
	if s.file == nil {
		if s.file, err = os.CreateTemp("", "kvca-usage-*"); err != nil {
			return err
		}
		// A file without a name also disappears if the command is killed.
		if err := os.Remove(s.file.Name()); err != nil {
			return err
		}
	}
	s.size += int64(len(b))
	_, err = s.file.Write(b)
	return err
}

// eachDistinct visits one entry for each fingerprint. Among copies, it chooses the entry with the
// most detail.
func (s *spool) eachDistinct(visit func(entry)) error {
	distinct, buffer := make(map[uint64]entry), make([]byte, blockBytes)
	for partition := range partitions {
		clear(distinct)
		for _, b := range s.blocks[partition] {
			if _, err := s.file.ReadAt(buffer[:b.length], b.offset); err != nil {
				return fmt.Errorf("read the temporary file: %w", err)
			}
			addEntries(distinct, buffer[:b.length])
		}
		addEntries(distinct, s.buffers[partition])
		for _, e := range distinct {
			visit(e)
		}
	}
	return nil
}

func addEntries(distinct map[uint64]entry, b []byte) {
	for len(b) > 0 {
		fingerprint := binary.LittleEndian.Uint64(b)
		e := entry{charge: charge{estimated: estimates(b[8]), detail: b[9]}}
		b = b[10:]
		for _, into := range [...]*uint32{&e.row, &e.node, &e.prompt, &e.cached, &e.output} {
			n, length := binary.Uvarint(b)
			*into = uint32(n)
			b = b[length:]
		}
		if e.detail >= distinct[fingerprint].detail {
			distinct[fingerprint] = e
		}
	}
}

func (s *spool) close() {
	if s.file != nil {
		s.file.Close() // its content is no longer needed
	}
}
