// Tenants' slots and limits, the KV index, and what this node holds.

import { $, facts, h, keyed, setHidden, setText, table, whole } from './dom.js';
import { bytes, count, names, none, rate, share } from './format.js';
import { showMissing } from './missing.js';

const shown = 50;

// Tokens a second come in thousands.
const short = (n) => (n >= 10_000 ? `${rate(n / 1000)}k` : rate(n));

// lastMinuteOf is a tenant's use in the units of its limits, or null if status does not list the tenant.
function lastMinuteOf(tenants, name) {
  const row = tenants.find((t) => t.name === name);
  if (!row) return null;
  return {
    requests_per_second: (row.requests - row.refused) / 60,
    tokens_per_second: (row.prompt_tokens + row.output_tokens + row.estimated_tokens) / 60,
    concurrent: row.running + row.waiting,
  };
}

const indexWords = {
  disabled: 'Off: no KV events are read, so requests are routed by the block map. Start with --events to switch it on.',
  learning: 'Switched on, but no KV events have arrived yet, so requests are routed by the block map.',
  live: 'Live: the engines report what they have cached, and routing uses that.',
  lost: 'Lost: KV events for the models below have stopped. Requests are routed by the block map.',
};

export class Limits {
  constructor() {
    this.slots = table('Each tenant’s use of each model’s engines, on all nodes', [
      { title: 'Tenant' }, { title: 'Capacity of' },
      ...['Class', 'Weight', 'Reserved', 'In use', 'Waiting'].map((title) => ({ title, num: true })),
    ]);
    $('slots').append(this.slots.element);
    this.tenants = table('Tenants with limits: use on all nodes in the last minute, with cached tokens in full. Use is not counted for one model’s limit', [
      { title: 'Tenant' }, { title: 'Owner', minor: true }, { title: 'Requests/s', num: true }, { title: 'Tokens/s', num: true },
      { title: 'Concurrent', num: true },
    ]);
    $('tenants').append(this.tenants.element);
    this.sources = table('KV event publishers, those with problems first', [
      { title: 'Backend' }, { title: 'Rank', num: true }, { title: 'Received by' }, { title: 'State' }, { title: 'Blocks', num: true },
      { title: 'Gaps', num: true }, { title: 'Problem' },
    ]);
    $('sources').append(this.sources.element);
    this.tokenizers = table('How prompts are tokenized', [{ title: 'Model' }, { title: 'Method' }, { title: 'Problem' }]);
    $('tokenizers').append(this.tokenizers.element);
  }

  update(status) {
    this.showSlots(status.queue ?? {});
    this.showTenants(status);
    this.showNode(status);
    this.showIndex(status.index ?? { status: 'disabled' });
  }

  showSlots({ shares = [], auto: isAuto, limited }) {
    const part = (n, { slots }) => (isAuto ? share(n / slots) : `${count(n)} of ${count(slots)}`);
    setHidden($('slots'), !limited);
    keyed(this.slots.body, shares.slice(0, 4 * shown), (s) => `${s.model}\n${s.group ?? ''}\n${s.tenant}`,
      (s) => h('tr', null, h('th', { scope: 'row', class: whole(s.tenant) }, s.tenant || '(none)'), h('td', null, s.group ? `${s.model} (${s.group})` : s.model),
        Array.from({ length: 5 }, () => h('td', { class: 'num' }))),
      (row, s) => [s.class, s.weight, part(s.reserved, s), part(s.held, s), count(s.waiting)]
        .forEach((text, i) => setText(row.cells[i + 2], text)));
  }

  // A node without tenants that have limits has no such list.
  showTenants({ limits, queue, usage }) {
    const list = limits ?? [];
    setHidden($('limits'), !list.length && !queue?.limited && !queue?.problem);
    setHidden($('tenants'), !list.length);
    showMissing('limits-lack', list.length ? usage.lacks : []);
    setText($('limits-note'), queue?.problem ?? (queue?.limited ? "Reserved and In use are shares of the engines' total capacity." : ''));
    keyed(this.tenants.body, list.slice(0, 4 * shown), (l) => `${l.tenant}\n${l.model ?? ''}`,
      (l) => h('tr', null, h('th', { scope: 'row' }, l.model ? `${l.tenant}, ${l.model}` : l.tenant), h('td', { class: 'minor' }), Array.from({ length: 3 }, () => h('td', { class: 'num' }))),
      (row, l) => {
        const used = l.model ? null : lastMinuteOf(usage.tenants, l.tenant);
        const of = (name) => (l.limit[name] ? `${short(used?.[name])} of ${short(l.limit[name])}` : none);
        [l.degraded ? `${l.owner} (not reached)` : l.owner, of('requests_per_second'), of('tokens_per_second'), of('concurrent')]
          .forEach((text, i) => setText(row.cells[i + 1], text));
      });
  }

  showNode({ block_map: map, reservations: r, in_flight: inFlight, divergence, sessions }) {
    const apart = Object.entries(divergence ?? {}).filter(([, n]) => n > 0);
    facts($('facts'), [
      ['Block map', `${bytes(map.bytes)} of ${bytes(map.max_bytes)} (${map.full ? 'full: raise --max-index-bytes' : share(map.max_bytes ? map.bytes / map.max_bytes : 0)})`],
      ['Blocks', count(map.blocks)], ['Locations', count(map.locations)], ['Tentative', count(map.tentative)],
      ['Expired, evicted', `${count(map.expired)}, ${count(map.evicted)}`],
      ['In flight', count(inFlight)], ['Open reservations', count(r.held)], ['Granted as owner', count(r.granted)],
      ['Rejected by owners', count(r.refused)], ['Decided without owner', count(r.degraded)],
      ...(sessions?.wait_s && (!sessions.auto || sessions.models) ? [['Sessions running, waiting', ['running', 'waiting'].map((k) => count((sessions.models ?? []).reduce((sum, m) => sum + m[k], 0))).join(', ')]] : []),
      ['Maps that differ', apart.length ? names(apart.map(([node, n]) => `${node} by ${count(n)}`)) : 'none'],
    ]);
  }

  showIndex(index) {
    setText($('index-state'), indexWords[index.status] ?? index.status);
    const on = index.status !== 'disabled';
    const list = !on ? [] : [
      ['Memory', `${bytes(index.bytes)} of ${bytes(index.max_bytes)}`], ['Blocks', count(index.blocks)], ['Entries', count(index.entries)],
      ['Dropped', count(index.dropped)], ['Lost models', names(index.lost ?? []) || 'none'], ['Distrusted models', names(index.distrusted ?? []) || 'none'],
    ];
    facts($('index-facts'), list);
    this.showSources(index.sources ?? []);
    this.showTokenizers(index.tokenizers ?? []);
  }

  showSources(sources) {
    setHidden($('sources'), !sources.length);
    const trouble = (s) => (s.problem ? 0 : s.state === 'live' ? 2 : 1);
    const list = [...sources].sort((a, b) => trouble(a) - trouble(b) || a.backend.localeCompare(b.backend, 'en', { numeric: true }) || a.rank - b.rank);
    setText(this.sources.element.caption, `KV event publishers, those with problems first${list.length > shown ? `: ${shown} of ${count(list.length)}` : ''}`);
    keyed(this.sources.body, list.slice(0, shown), (s) => `${s.backend} ${s.rank} ${s.by}`,
      (s) => h('tr', null, h('th', { scope: 'row', class: whole(s.backend) }, s.backend), ['num', null, null, 'num', 'num', null].map((c) => h('td', { class: c }))),
      (row, s) => [count(s.rank), s.by, s.state, count(s.blocks), count(s.gaps), s.problem].forEach((text, i) => setText(row.cells[i + 1], text ?? '')));
  }

  showTokenizers(list) {
    setHidden($('tokenizers'), !list.length);
    keyed(this.tokenizers.body, list.slice(0, shown), (t) => t.model,
      (t) => h('tr', null, h('th', { scope: 'row' }, t.model), h('td'), h('td')),
      (row, t) => [t.way || 'none', t.problem].forEach((text, i) => setText(row.cells[i + 1], text ?? '')));
  }
}
