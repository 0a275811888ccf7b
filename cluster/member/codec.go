package member

import (
	"bytes"
	"cmp"
	"errors"
	"fmt"

	"github.com/vmihailenco/msgpack/v5"
	"github.com/vmihailenco/msgpack/v5/msgpcode"
)

// appendMsgpack appends a value that consists of numbers, strings, bytes, slices and maps.
func appendMsgpack(dst []byte, value any) []byte {
	out := bytes.NewBuffer(dst)
	e := msgpack.NewEncoder(out)
	e.UseCompactInts(true)
	_ = e.Encode(value) // neither these types nor the buffer can fail
	return out.Bytes()
}

// decoder reads MessagePack from an untrusted sender, value by value. Unlike msgpack.Unmarshal it
// checks each declared length before it allocates. After the first error all reads return zero.
type decoder struct {
	rest   *bytes.Reader
	values *msgpack.Decoder
	err    error
}

var errValueType = errors.New("a value has the wrong type")

func newDecoder(b []byte) *decoder {
	rest := bytes.NewReader(b)
	return &decoder{rest: rest, values: msgpack.NewDecoder(rest)}
}

// peekCode returns the first byte of the next value.
func (d *decoder) peekCode() byte {
	code, err := d.values.PeekCode()
	d.err = cmp.Or(d.err, err)
	return code
}

// readUint rejects nil and negative numbers, which the library would convert.
func (d *decoder) readUint() (n uint64) {
	code := d.peekCode()
	if d.err != nil {
		return 0
	}
	n, d.err = d.values.DecodeUint64()
	if code == msgpcode.Nil || code != msgpcode.Uint64 && int64(n) < 0 {
		d.err = errValueType
	}
	return n
}

func (d *decoder) readBool() (b bool) {
	if d.err == nil {
		b, d.err = d.values.DecodeBool()
	}
	return b
}

func (d *decoder) readArrayLen() int { return d.readLength(d.values.DecodeArrayLen) }

func (d *decoder) readMapLen() int { return d.readLength(d.values.DecodeMapLen) }

func (d *decoder) readLength(header func() (int, error)) (n int) {
	if d.err == nil {
		n, d.err = header()
	}
	if n < 0 || n > d.rest.Len() {
		d.err = fmt.Errorf("a length of %d with %d bytes left", n, d.rest.Len())
		return 0
	}
	return n
}

func (d *decoder) readString() string {
	if !msgpcode.IsString(d.peekCode()) {
		d.err = cmp.Or(d.err, errValueType)
	}
	b := make([]byte, d.readLength(d.values.DecodeBytesLen))
	if d.err == nil {
		d.err = d.values.ReadFull(b)
	}
	return string(b)
}

// skipScalars skips n numbers and strings, which is what a newer node may add to a message.
func (d *decoder) skipScalars(n int) {
	for range n {
		if msgpcode.IsString(d.peekCode()) {
			d.readString()
		} else {
			d.readUint()
		}
	}
}

// beginRecord reads the header of an array of at least known fields, and returns how many more it
// has.
func (d *decoder) beginRecord(known int) (more int) {
	fields := d.readArrayLen()
	if d.err == nil && (fields < known || fields > maxFields) {
		d.err = fmt.Errorf("%d fields, want %d to %d", fields, known, maxFields)
	}
	return fields - known
}

// finish returns the first error, or one for bytes after the message.
func (d *decoder) finish() error {
	if d.err == nil && d.rest.Len() > 0 {
		return fmt.Errorf("%d bytes too many", d.rest.Len())
	}
	return d.err
}
