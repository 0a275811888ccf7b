// The table of backends: sorted, filtered, a page at a time; drain and undrain.

import { ask, Refused } from './api.js';
import { factList } from './decision.js';
import { close, question, show } from './dialog.js';
import { $, bar, classOf, h, isDisabled, keyed, setAttr, setBar, setDisabled, setHidden, setText, whole } from './dom.js';
import { count, millis, names, none, plural, share, timeOf } from './format.js';
import { showMissing } from './missing.js';
import { addArrowKeys, RowPause, Sorting } from './rows.js';

const page = 25;
const bad = { unhealthy: 0, starting: 1, draining: 2, healthy: 3 };

/**
 * A column for one of the last minute's figures. The worst sort first, and unknown ones last.
 * @param {string} id
 * @param {string} title
 * @param {(value: number | undefined) => string} format
 * @param {{minor?: boolean, lowIsBad?: boolean}} [options]
 */
function figure(id, title, format, { minor = false, lowIsBad = false } = {}) {
  const of = (b) => b.last_minute?.[id] ?? undefined;
  return { id, title, num: true, minor, lowIsBad, text: (b) => format(of(b)), value: (b) => (of(b) === undefined ? Number.MAX_VALUE : lowIsBad ? of(b) : -of(b)) };
}

// A figure that the engine does not report comes as 0.
const engineCount = (b, n) => count(b.load_unknown ? null : n);
const cacheInUse = (b) => share(b.kv_usage_unknown ? null : b.kv_usage);
const limitedBy = ({ room, active }) => (room && (active > 0 || room.full) ? `${room.limit}${room.full ? ' (full)' : ''}` : none);

const lastError = ({ last_error: error, last_failure: failure }) =>
  [error, failure && `a request failed at ${timeOf(new Date(failure.time))}: ${failure.cause}`].filter(Boolean).join('; ') || 'none';

// From this share of failed attempts on, a backend's health has a warning.
const manyErrors = 0.05;

// warningOf returns what a backend's health alone does not say, or ''.
function warningOf(b) {
  const { errors = 0, answers = 0 } = b.last_minute ?? {};
  if (b.reason) return b.reason.replaceAll('_', ' ');
  if (b.breaker !== 'closed') return `breaker ${b.breaker}`;
  if (errors > manyErrors * (errors + answers)) return `${count(errors)} of ${count(errors + answers)} failed`;
  return b.hasFinding ? 'has a finding' : '';
}

// Only engines that load models on demand tell which are in memory. With all others, each model is.
const tellsLoaded = (b) => Boolean(b.capacity?.loaded_models);
const isLoaded = (b, model) => !tellsLoaded(b) || Boolean(b.capacity.loaded_models.value?.includes(model));
const modelsThat = (b, loaded) => (b.models ?? []).filter((model) => isLoaded(b, model) === loaded);
const loadedText = (b, most) => (tellsLoaded(b) ? `${names(modelsThat(b, true), most) || 'none'} loaded` : names(b.models ?? [], most));

// A column's value is what it sorts by. Its text is what its cell shows; fill writes those that have none.
const columns = [
  { id: 'id', title: 'Backend', value: (b) => b.id },
  { id: 'health', title: 'Health', value: (b) => (bad[b.health] ?? 4) - (warningOf(b) ? 0.5 : 0) },
  { id: 'room', title: 'Limited by', class: 'room', value: (b) => `${b.room?.full ? 0 : 1} ${b.room?.limit}`, text: limitedBy },
  figure('answers', 'Responses', count, { minor: true }),
  figure('errors', 'Errors', count),
  figure('cached_share', 'Cached', share, { lowIsBad: true }),
  figure('ttft_ms', 'First token', millis),
  figure('tpot_ms', 'Per token', millis, { minor: true }),
  figure('answer_ms', 'End to end', millis, { minor: true }),
  { id: 'active', title: 'Active', num: true, value: (b) => -b.active },
  { id: 'waiting', title: 'Backlog', num: true, value: (b) => -b.waiting, text: (b) => engineCount(b, b.waiting) },
  { id: 'kv_usage', title: 'Cache in use', num: true, minor: true, value: (b) => -b.kv_usage },
  { id: 'models', title: 'Models', minor: true, value: (b) => modelsThat(b, true).join() },
];
const placeOf = (id) => columns.findIndex((c) => c.id === id);

// matches is whether a backend has every word; owner:NAME, group:NAME and health:STATE are exact.
function matches(b, words) {
  const text = [b.id, b.url, b.owner, b.health, b.breaker, b.role, b.group, ...(b.models ?? [])].join('\n').toLowerCase();
  return words.every((w) => {
    const [, member, name] = /^(owner|group|health):(.*)$/.exec(w) ?? [];
    return member ? (b[member] ?? '').toLowerCase() === name : text.includes(w);
  });
}

export class Backends {
  // changed is called after a drain or its end.
  constructor(changed) {
    this.changed = changed;
    this.list = [];
    this.places = new Map(); // of each backend in the table, over all pages
    this.most = 1;
    this.sorting = new Sorting(columns, columns[placeOf('health')], () => this.restart());
    this.at = 0;
    $('health-filter').append(h('option', { value: '' }, 'all'), ...Object.keys(bad).map((health) => h('option', null, health)));
    for (const control of ['find', 'health-filter']) $(control).addEventListener('input', () => this.restart());
    this.makeTable();
    this.makePager();
  }

  makeTable() {
    this.body = h('tbody');
    this.table = h('table', null, h('caption', { class: 'hidden' }, 'Backends; the buttons in the head sort'),
      h('thead', null, h('tr', null, this.sorting.heads, h('th', { scope: 'col', class: 'end' }, 'Action'))), this.body);
    this.empty = h('div', { class: 'empty', hidden: true });
    $('backend-list').append(this.table, this.empty);
    this.pause = new RowPause(this.body, 'Sorting');
    addArrowKeys(this.body);
  }

  makePager() {
    const turn = (by) => (event) => {
      if (isDisabled(event.currentTarget)) return;
      this.at += by;
      this.render();
      if (this.table.getBoundingClientRect().top < 0) this.table.scrollIntoView();
    };
    this.back = h('button', { type: 'button', on: { click: turn(-1) } }, 'Back');
    this.next = h('button', { type: 'button', on: { click: turn(1) } }, 'Next');
    this.place = h('span', { class: 'note' });
    $('pager').append(this.back, this.place, this.next);
  }

  restart() {
    this.at = 0;
    this.render();
  }

  // find shows the backends that words match.
  find(words) {
    $('find').value = words;
    $('health-filter').value = '';
    this.restart();
  }

  update(status) {
    this.listedAt = new Date();
    this.discovers = Boolean(status.discovery?.length);
    const found = new Set((status.findings ?? []).flatMap((f) => f.backends ?? f.backend));
    this.list = status.backends.map((b) => ({ ...b, hasFinding: found.has(b.id) }));
    showMissing('backends-lack', status.last_minute_lacks);
    this.table.classList.toggle('without-room', !status.queue?.auto);
    setHidden($('backends-full'), !status.queue?.auto);
    this.most = Math.max(...this.list.map((b) => b.active), 1);
    this.render(this.pause.reason());
  }

  chosen() {
    const words = $('find').value.toLowerCase().split(/\s+/).filter(Boolean);
    const health = $('health-filter').value;
    return this.sorting.sorted(this.list.filter((b) => (!health || b.health === health) && matches(b, words)));
  }

  // With a reason for a pause, rows stay where they are and new ones come last.
  render(pauseReason = '') {
    this.pause.show(pauseReason);
    const list = this.chosen();
    const place = (b) => this.places.get(b.id) ?? this.places.size;
    if (pauseReason) list.sort((a, b) => place(a) - place(b));
    this.places = new Map(list.map((b, i) => [b.id, i]));
    this.at = Math.max(Math.min(this.at, Math.ceil(list.length / page) - 1), 0);
    const from = this.at * page;
    keyed(this.body, list.slice(from, from + page), (b) => b.id, (b) => this.row(b), (row, b) => this.fill(row, b));
    setText($('backends-note'), list.length === this.list.length ? plural(list.length, 'backend') : `${count(list.length)} of ${plural(this.list.length, 'backend')}`);
    setHidden($('pager'), list.length <= page);
    setText(this.place, `${count(from + 1)} to ${count(Math.min(from + page, list.length))} of ${count(list.length)}`);
    setDisabled(this.back, this.at === 0);
    setDisabled(this.next, from + page >= list.length);
    this.showEmpty(list.length);
  }

  showEmpty(shown) {
    setHidden(this.table, shown === 0);
    setHidden(this.empty, shown > 0);
    if (shown > 0) return;
    const kind = this.list.length ? 'none' : this.discovers ? 'unlisted' : 'new';
    const sentence = { none: 'No backend matches.', unlisted: 'No discovery source below lists a ready backend.' }[kind];
    if (this.empty.dataset.kind === kind) return;
    this.empty.dataset.kind = kind;
    this.empty.replaceChildren(...(sentence ? [h('p', null, sentence)] : [
      h('p', null, 'This node has no backend yet, so requests get 503. Start it with one:'),
      h('pre', null, 'kvca serve --backend gpu-1=http://10.0.0.11:8000'),
      h('p', null, 'or add one now:'),
      h('pre', null, `curl ${location.origin}/backends -d '{"id":"gpu-1","url":"http://10.0.0.11:8000"}'`),
    ]));
  }

  row(b) {
    const content = {
      health: [h('span', { class: 'state' }), h('span', { class: 'address warn' })],
      active: h('span', { class: 'with-bar' }, h('span'), bar()),
      kv_usage: h('span', { class: 'with-bar' }, h('span'), bar('cache')),
      models: [h('span'), h('span', { class: 'address' })],
    };
    return h('tr', null,
      h('th', { scope: 'row' }, h('button', { type: 'button', class: ['link', whole(b.id)].join(' ').trim(), on: { click: () => this.open(b.id) } }, b.id), h('span', { class: 'address' })),
      columns.slice(1).map((c) => h('td', { class: classOf(c) }, content[c.id])),
      h('td', { class: 'end' }, h('button', { type: 'button', on: { click: () => this.ask(b.id) } })));
  }

  fill(row, b) {
    const health = row.cells[placeOf('health')];
    const action = row.lastElementChild;
    const address = row.cells[0].lastElementChild;
    setText(address, (b.role && b.role !== 'both' ? `${b.role}, ` : '') + b.url.replace(/^https?:\/\//, ''));
    address.classList.toggle('whole', Boolean(whole(address.textContent)));
    setText(health.firstChild, b.health);
    setAttr(health.firstChild, 'class', `state ${b.health}`);
    setText(health.lastChild, warningOf(b));
    setAttr(health, 'title', b.last_error || null);
    const level = (id, text, part) => {
      const { firstChild: withBar } = row.cells[placeOf(id)];
      setText(withBar.firstChild, text);
      setBar(withBar.lastChild, part);
    };
    level('active', count(b.active), b.active / this.most);
    level('kv_usage', cacheInUse(b), b.kv_usage);
    const [loaded, unloaded] = [row.cells[placeOf('models')], modelsThat(b, false)];
    setText(loaded.firstChild, loadedText(b, 2));
    setText(loaded.lastChild, unloaded.length ? `${names(unloaded, 1)} not loaded` : '');
    columns.forEach((c, i) => c.text && setText(row.cells[i], c.text(b)));
    const draining = b.health === 'draining';
    setText(action.firstChild, draining ? 'Undrain' : 'Drain');
    setAttr(action.firstChild, 'aria-label', `${draining ? 'Undrain' : 'Drain'} ${b.id}`);
  }

  of(id) {
    return this.list.find((b) => b.id === id);
  }

  open(id) {
    const b = this.of(id);
    if (!b) return;
    const peers = Object.entries(b.peers ?? {}).map(([node, health]) => `${node}: ${health}`);
    show(b.id, factList([
      ['As of', timeOf(this.listedAt)], ['Address', b.url], ['Health', b.health], ['Standing', b.standing], ['Last error', lastError(b)],
      ['Role', (b.role ?? 'both') + (b.role_waits_for ? `, waits for ${b.role_waits_for.join(', ')}` : '')], ['KV transfer', b.kv_transfer ?? 'none'],
      ...columns.filter((c) => c.id in (b.last_minute ?? {})).map((c) => [`${c.title}, last minute`, c.text(b)]),
      ...(b.room ? [['Limited by', limitedBy(b)], ['Memory reserved', share(b.room.memory)], ['Prefill pending', millis(1000 * b.room.prefill_s)], ['Slots', count(b.room.slots)]] : []),
      ['Notes', (b.notes ?? []).join(' ') || 'none'],
      ['Avoided', (b.avoided ?? []).map((a) => a.detail).join('; ') || 'by no request'],
      ['Breaker', b.breaker], ['As peers see it', peers.join(', ') || 'no peer has reported'],
      ['Active, all nodes', count(b.active)], ['Running, backlog', `${engineCount(b, b.running)}, ${engineCount(b, b.waiting)}`],
      ['Blocks to compute', count(b.novel_blocks)], ['Cache in use', cacheInUse(b)],
      ['Cache size', b.cache_tokens ? `${plural(b.cache_tokens, 'token')}, blocks of ${count(b.block_tokens)}` : 'not known'],
      ['Owner', b.owner], ['Generation', count(b.generation)], ['Weight, speed', `${b.weight}, ${Math.round(b.speed * 100) / 100}`],
      ['Known from', b.learned ? 'a peer' : 'this node’s configuration'],
      ...(tellsLoaded(b) ? [['Loaded', modelsThat(b, true).join(', ') || 'none']] : []),
      ['Models', (b.models ?? []).join(', ') || 'none yet'], ['LoRA adapters', (b.lora_adapters ?? []).join(', ') || 'none'],
    ]));
  }

  // ask wants a drain or its end confirmed.
  ask(id) {
    const b = this.of(id);
    if (!b) return;
    const draining = b.health === 'draining';
    const verb = draining ? 'Undrain' : 'Drain';
    const afterUndrain = b.reason
      ? `${id} has a problem, so it may stay out of service: ${b.last_error || warningOf(b)}`
      : `${id} gets requests again, from every node.`;
    const effect = draining
      ? afterUndrain
      : `${id} gets no new requests from any node until you undrain it. Its ${plural(b.active, 'active request')} will continue.`;
    const fault = h('p', { class: 'fault', role: 'alert' });
    const go = h('button', { type: 'button', class: 'primary', on: { click: () => this.change(id, verb.toLowerCase(), go, fault) } }, `${verb} ${id}`);
    const cancel = h('button', { type: 'button', on: { click: close } }, 'Cancel');
    question(`${verb} ${id}?`, h('p', null, effect), fault, h('div', { class: 'controls end' }, cancel, go));
  }

  async change(id, verb, button, fault) {
    if (isDisabled(button)) return;
    setDisabled(button, true);
    try {
      await ask(`/backends/${encodeURIComponent(id)}/${verb}`, { method: 'POST' });
      close();
    } catch (error) {
      const isRefused = error instanceof Refused && error.code !== ''; // by the node itself, and not by a proxy before it
      const locked = isRefused && (error.status === 401 || error.status === 403) && error.code !== 'admin_read_only';
      if (locked) fault.textContent = 'The node requires its admin token: close this dialog and enter it above.';
      else if (isRefused) fault.textContent = `Not done: ${error.message}`;
      else fault.textContent = `The node did not respond, so the ${verb} may or may not have been applied. Close this to see the backend’s health.`;
      setDisabled(button, false);
      this.changed(locked);
      return;
    }
    this.changed(false);
  }
}
