package wire

import (
	"encoding/binary"

	"kvca/state/queuemsg"
)

// AppendQueueMessage appends a Turn frame.
func AppendQueueMessage(b []byte, m *queuemsg.Message) []byte {
	b = AppendBytes(append(b, byte(m.Op)), m.Pool)
	b = AppendBytes(binary.AppendUvarint(b, m.ID), m.Tenant)
	b = appendU64(appendDuration(appendDuration(appendF64(append(b, m.Class), m.Weight), m.Waited), m.Left), m.Backends)
	return appendAmount(appendDuration(b, m.HeadStart), m.Size)
}

// QueueMessage reads a Turn frame.
func (r *Reader) QueueMessage() (m queuemsg.Message) {
	m.Op, m.Pool = queuemsg.Op(r.U8()), r.text(queuemsg.MaxName)
	m.ID, m.Tenant = r.Uvarint(), r.text(queuemsg.MaxName)
	m.Class, m.Weight, m.Waited, m.Left, m.Backends = r.U8(), r.F64(), r.longDuration(), r.longDuration(), r.U64()
	if r.Rest() > 0 {
		m.HeadStart = r.longDuration()
	}
	if r.Rest() > 0 {
		m.Size = r.Amount()
	}
	if m.Op == 0 || m.Op >= queuemsg.Ops {
		r.bad = true
	}
	return m
}
