package queue

import (
	"context"
	"errors"
	"strconv"

	"github.com/prometheus/client_golang/prometheus"

	"kvca/internal/collect"
	"kvca/router/queue/admission"
	"kvca/router/queue/waitlist"
)

// The values of the label "reason" for a request that was shed from the queue.
const (
	shedFull       = "full"
	shedDeadline   = "deadline"
	shedClientGone = "client_gone"
)

// metrics has the queue's Prometheus metrics. Each series exists before its first event.
type metrics struct {
	waiting                                                [waitlist.Classes]prometheus.Gauge
	waited                                                 prometheus.Histogram
	shed                                                   *prometheus.CounterVec // by reason
	admissions                                             *prometheus.CounterVec // by the waiter's node
	entries, schedulerSeconds, enginesRead, waitersVisited prometheus.Counter
}

func newMetrics(reg prometheus.Registerer) *metrics {
	f := collect.With(reg)
	waiting := f.GaugeVec("kvca_queue_waiting",
		"Requests that are queued until their pool has capacity, by their tenant's priority class, or flex.", "class")
	m := &metrics{
		shed: f.CounterBy("kvca_queue_shed_total",
			"Requests that the queue rejected or dropped: the queue was full, their deadline passed, or their client disconnected.", "reason", shedFull, shedDeadline, shedClientGone),
		admissions: f.CounterBy("kvca_queue_turns_total",
			"Queued requests that this node admitted as the queue's scheduler, by the node that received them: own or other.", "node", "own", "other"),
		entries:          f.Counter("kvca_queue_entries_total", "Times that a request entered the queue. A request enters again if it moves to another pool, or loses the capacity that it was granted."),
		schedulerSeconds: f.Counter("kvca_queue_scheduler_seconds_total", "Time that this node spent scheduling queued requests. A rate of 1 means that the scheduler is saturated."),
		waited: f.Histogram("kvca_queue_wait_seconds", "Time that requests spent in the queue before they got a backend. Each queued request counts once.",
			[]float64{.005, .01, .025, .05, .1, .25, .5, 1, 2.5, 5, 10, 20, 30, 60, 120, 300}),
	}
	steps := f.CounterBy("kvca_queue_scheduler_steps_total", "Steps that this node ran as the queue's scheduler, by kind: engine_read or waiter_visited.", "step", "engine_read", "waiter_visited")
	m.enginesRead = steps.WithLabelValues("engine_read")
	m.waitersVisited = steps.WithLabelValues("waiter_visited")
	for c := range waitlist.FlexClass {
		m.waiting[c] = waiting.WithLabelValues(strconv.Itoa(c))
	}
	m.waiting[waitlist.FlexClass] = waiting.WithLabelValues("flex")
	return m
}

func (m *metrics) countWork(w admission.Work) {
	m.enginesRead.Add(float64(w.EnginesRead))
	m.waitersVisited.Add(float64(w.WaitersVisited))
}

func (m *metrics) countCancelled(cause error) {
	reason := shedClientGone
	if errors.Is(cause, context.DeadlineExceeded) {
		reason = shedDeadline
	}
	m.shed.WithLabelValues(reason).Inc()
}
