package wire

import (
	"encoding/binary"

	"kvca/state/queuemsg"
)

// The flags of a queue message.
const (
	leasedBit = 1 << iota
	overdueBit
	urgentBit
	needBit
	userBit
	demandBit
	grantBit
)

// The further flags of a queue message. They follow all that the first flags announce, and are left
// out if none is set.
const (
	limitBit = 1 << iota
	fingerprintBit
	enginesBit
	groupModelBit
	lengthBit
	personBit
)

// AppendQueueMessage appends a QueueMessage, SlotUsage, UserSeen or UserLoads frame. Package
// queuemsg describes the fields of the queue's messages. Optional parts follow the fixed ones, each
// announced by a flag.
func AppendQueueMessage(b []byte, m *queuemsg.Message) []byte {
	b = AppendBytes(append(b, byte(m.Op)), m.Pool)
	b = AppendBytes(binary.AppendUvarint(b, m.ID), m.Tenant)
	b = appendU64(appendDuration(appendDuration(appendF64(append(b, m.Class), m.Weight), m.Waited), m.Left), 0) // the last field is unused
	b = appendAmount(appendDuration(b, m.HeadStart), m.Size)
	b = append(b, flag(m.Leased, leasedBit)|flag(m.Overdue, overdueBit)|flag(m.Urgent, urgentBit)|flag(m.Need.Units > 0, needBit)|
		flag(m.User != 0, userBit)|flag(m.Demand != nil, demandBit)|flag(m.Grant != nil, grantBit))
	if m.Need.Units > 0 {
		b = appendNeed(b, &m.Need)
	}
	if m.User != 0 {
		b = appendU64(b, m.User)
	}
	if m.Demand != nil {
		b = appendDemand(b, m.Demand)
	}
	if m.Grant != nil {
		b = appendGrantedEngines(b, *m.Grant)
	}
	switch m.Op {
	case queuemsg.SlotUsage:
		return appendUsage(b, m.Usage)
	case queuemsg.UserLoads:
		return appendUserReport(b, m.Users)
	}
	return appendFurtherFields(b, m)
}

func appendFurtherFields(b []byte, m *queuemsg.Message) []byte {
	hasLength := m.Demand != nil && m.Demand.Length > 0
	flags := flag(m.Limit != 0, limitBit) | flag(m.Fingerprint != 0, fingerprintBit) | flag(m.Engines != nil, enginesBit) |
		flag(m.GroupModel != "", groupModelBit) | flag(hasLength, lengthBit) | flag(m.Person != 0, personBit)
	if flags == 0 {
		return b
	}
	b = append(b, flags)
	if m.Limit != 0 {
		b = append(b, byte(m.Limit))
	}
	if m.Fingerprint != 0 {
		b = appendU64(b, m.Fingerprint)
	}
	if m.Engines != nil {
		b = appendEngineKeys(appendEngineKeys(b, m.Engines.Usable), m.Engines.Down)
	}
	if m.GroupModel != "" {
		b = AppendBytes(b, m.GroupModel)
	}
	if hasLength {
		b = appendAmount(b, m.Demand.Length)
	}
	if m.Person != 0 {
		b = appendU64(b, m.Person)
	}
	return b
}

func (r *Reader) furtherFields(m *queuemsg.Message) {
	flags := r.U8()
	if flags&limitBit != 0 {
		m.Limit = queuemsg.Limit(r.U8())
	}
	if flags&fingerprintBit != 0 {
		m.Fingerprint = r.U64()
	}
	if flags&enginesBit != 0 {
		m.Engines = &queuemsg.Engines{Usable: r.engineKeys(), Down: r.engineKeys()}
	}
	if flags&groupModelBit != 0 {
		m.GroupModel = r.text(queuemsg.MaxName)
	}
	if flags&lengthBit != 0 {
		r.demandLength(m)
	}
	if flags&personBit != 0 {
		m.Person = r.U64()
	}
}

func (r *Reader) demandLength(m *queuemsg.Message) {
	if m.Demand == nil {
		r.fail()
		return
	}
	m.Demand.Length = r.Amount()
}

func appendEngineKeys(b []byte, keys []uint64) []byte {
	keys = keys[:min(len(keys), queuemsg.MaxEngines)]
	b = binary.AppendUvarint(b, uint64(len(keys)))
	for _, key := range keys {
		b = appendU64(b, key)
	}
	return b
}

func (r *Reader) engineKeys() (keys []uint64) {
	const keyBytes = 8
	count := r.Count(keyBytes)
	if count > queuemsg.MaxEngines {
		r.fail()
		return nil
	}
	for range count {
		keys = append(keys, r.U64())
	}
	return keys
}

func appendNeed(b []byte, n *queuemsg.Need) []byte {
	b = appendAmount(append(b, n.Priority), int64(n.Units))
	b = appendAmount(appendAmount(appendAmount(b, n.Prompt), n.Answer), n.Prefill)
	return appendAmount(b, n.Sequences)
}

func (r *Reader) need() queuemsg.Need {
	n := queuemsg.Need{Priority: r.U8(), Units: r.bounded(queuemsg.MaxRequests), Prompt: r.Amount(), Answer: r.Amount(), Prefill: r.Amount()}
	n.Sequences = int64(r.bounded(queuemsg.MaxRequests))
	return n
}

func appendDemand(b []byte, d *queuemsg.Demand) []byte {
	b = append(appendAmount(appendAmount(b, d.Prompt), d.Prefill), flag(d.MaySplit, 1)|flag(d.IsAgent, 2))
	b = appendAmount(b, int64(len(d.Homes)))
	for _, h := range d.Homes {
		b = appendDuration(appendAmount(appendU64(b, h.Key), h.Prefill), h.Saves)
	}
	b = appendAmount(b, int64(len(d.Prefixes)))
	for _, p := range d.Prefixes {
		b = appendAmount(appendU64(b, p.Hash), p.Bytes)
	}
	return b
}

func (r *Reader) demand() *queuemsg.Demand {
	d := &queuemsg.Demand{Prompt: r.Amount(), Prefill: r.Amount()}
	flags := r.U8()
	d.MaySplit, d.IsAgent = flags&1 != 0, flags&2 != 0
	for range r.bounded(queuemsg.MaxHomes) {
		d.Homes = append(d.Homes, queuemsg.Home{Key: r.U64(), Prefill: r.Amount(), Saves: r.longDuration()})
	}
	for range r.bounded(queuemsg.MaxPrefixes) {
		d.Prefixes = append(d.Prefixes, queuemsg.Prefix{Hash: r.U64(), Bytes: r.Amount()})
	}
	return d
}

func appendGrantedEngines(b []byte, engines []queuemsg.GrantedEngine) []byte {
	engines = engines[:min(len(engines), queuemsg.MaxGranted)]
	b = binary.AppendUvarint(b, uint64(len(engines)))
	for _, e := range engines {
		b = appendAmount(appendU64(b, e.Key), int64(e.Limit))
	}
	return b
}

func (r *Reader) grantedEngines() (engines []queuemsg.GrantedEngine) {
	const leastEngineBytes = 9
	for range r.Count(leastEngineBytes) {
		engines = append(engines, queuemsg.GrantedEngine{Key: r.U64(), Limit: r.bounded(queuemsg.MaxRequests)})
	}
	return engines
}

func appendUsage(b []byte, u *queuemsg.Usage) []byte {
	b = binary.AppendUvarint(append(b, flag(u.Whole, 1)), uint64(len(u.Tenants)))
	for _, t := range u.Tenants {
		b = appendAmount(appendAmount(AppendBytes(b, t.Tenant), int64(t.Held)), int64(t.Waiting))
	}
	return b
}

// QueueMessage reads a frame of AppendQueueMessage.
func (r *Reader) QueueMessage() (m queuemsg.Message) {
	m.Op, m.Pool = queuemsg.Op(r.U8()), r.text(queuemsg.MaxName)
	m.ID, m.Tenant = r.Uvarint(), r.text(queuemsg.MaxName)
	m.Class, m.Weight, m.Waited, m.Left = r.U8(), r.F64(), r.longDuration(), r.longDuration()
	r.U64() // unused
	m.HeadStart = r.longDuration()
	m.Size = r.Amount()
	flags := r.U8()
	m.Leased = flags&leasedBit != 0
	m.Overdue = flags&overdueBit != 0
	m.Urgent = flags&urgentBit != 0
	if flags&needBit != 0 {
		m.Need = r.need()
	}
	if flags&userBit != 0 {
		m.User = r.U64()
	}
	if flags&demandBit != 0 {
		m.Demand = r.demand()
	}
	if flags&grantBit != 0 {
		m.Grant = new(r.grantedEngines())
	}
	switch {
	case m.Op == queuemsg.SlotUsage:
		m.Usage = r.usage()
	case m.Op == queuemsg.UserLoads:
		m.Users = r.userReport()
	case r.Rest() > 0:
		r.furtherFields(&m)
	}
	if !m.Op.Known() {
		r.bad = true
	}
	return m
}

func (r *Reader) usage() *queuemsg.Usage {
	const leastTenantBytes = 3
	u := &queuemsg.Usage{Whole: r.U8()&1 != 0}
	for range r.Count(leastTenantBytes) {
		u.Tenants = append(u.Tenants, queuemsg.TenantUsage{
			Tenant: r.text(queuemsg.MaxName), Held: r.bounded(queuemsg.MaxRequests), Waiting: r.bounded(queuemsg.MaxRequests),
		})
	}
	return u
}

// The flags of a queuemsg.UserReport.
const (
	congestedBit = 1 << iota
	contestedBit
)

func appendUserReport(b []byte, report *queuemsg.UserReport) []byte {
	b = append(b, flag(report.IsCongested, congestedBit)|flag(report.IsContested, contestedBit))
	b = binary.AppendUvarint(b, uint64(len(report.Users)))
	for _, u := range report.Users {
		b = appendF64(appendF64(append(appendU64(b, u.ID), u.Class), u.Weight), u.Streams)
		b = appendAmount(appendAmount(appendAmount(b, int64(u.Requests)), u.Load), u.Work)
	}
	return b
}

func (r *Reader) userReport() *queuemsg.UserReport {
	flags := r.U8()
	report := &queuemsg.UserReport{IsCongested: flags&congestedBit != 0, IsContested: flags&contestedBit != 0}
	for range r.bounded(queuemsg.MaxUserLoads) {
		report.Users = append(report.Users, queuemsg.UserLoad{
			ID: r.U64(), Class: r.U8(), Weight: r.F64(), Streams: r.F64(),
			Requests: r.bounded(queuemsg.MaxRequests), Load: r.Amount(), Work: r.Amount(),
		})
	}
	return report
}
