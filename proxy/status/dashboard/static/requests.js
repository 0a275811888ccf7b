// The recent requests of all nodes, with a search. The nodes do the searching.

import { askForRequests, whyNoRequests } from './api.js';
import { $, classOf, h, keyed, setAttr, setHidden, setText, table } from './dom.js';
import { count, millis, none, plural, share, short, timeOf } from './format.js';
import { showMissing } from './missing.js';
import { setStack, stack, swatch } from './parts.js';
import { causes, causeTitle, partsOf, showRequest, stages, stageTitle, statusOf } from './request.js';
import { addArrowKeys, RowPause } from './rows.js';

/**
 * @typedef {import('./request.js').Request} Request
 * @typedef {{requests: Request[], matched: number, unfinished?: number, nodes: number, missing_nodes?: string[]}} RequestList
 */

// The list has the first of these lengths, and the next one at each "Show more".
const lengths = [12, 50, 200];
const typingPauseMS = 200;
// A paused list updates at most so many unfinished requests at each refresh, since each takes a search on all nodes.
const followedAtOnce = 4;

/** Shows a text that a client has chosen, cut to three lines. */
const clipped = (text, kind = '') => h('span', { class: `clipped ${kind}`.trim(), title: text }, text || none);

/** Shows the whole name of a node or a backend, because the names of pods differ only near their end. */
const wrapped = (text) => h('span', { class: 'wrapped' }, text || none);

/** @param {Request} r */
function tookCell(r) {
  const bar = stack();
  setStack(bar, partsOf(r.timeline));
  return h('span', { class: 'with-bar' }, h('span', null, millis(r.duration_ms)), bar);
}

const labelled = (key, title) => h('span', { class: 'labelled' }, swatch(key), title);

// The columns after the first, which has the time.
/** @type {{title: string, num?: boolean, minor?: boolean, class?: string, cell: (r: Request) => Node | string}[]} */
const columns = [
  { title: 'ID', minor: true, cell: (r) => clipped(r.request_id, 'id') },
  { title: 'Node', minor: true, class: 'served-by', cell: (r) => wrapped(r.node) },
  { title: 'Model', class: 'asked-for', cell: (r) => clipped(r.model || r.alias || '') },
  { title: 'Tenant', minor: true, class: 'tenant', cell: (r) => clipped(r.tenant) },
  { title: 'Backend', class: 'backend', cell: (r) => wrapped(r.backend) },
  { title: 'Status', class: 'status', cell: statusOf },
  { title: 'Prompt', num: true, minor: true, cell: (r) => short(r.prompt_tokens) },
  { title: 'Cached', num: true, minor: true, cell: (r) => (r.cached_tokens === null ? none : share(r.cached_tokens / r.prompt_tokens)) },
  { title: 'Cache miss', minor: true, cell: (r) => (r.miss_cause ? labelled(r.miss_cause, causeTitle(r.miss_cause)) : '') },
  { title: 'First token', num: true, minor: true, cell: (r) => millis(r.first_token_ms) },
  { title: 'Took', num: true, cell: tookCell },
  { title: 'Main delay', cell: (r) => (r.main_delay === 'none' ? none : labelled(r.main_delay, stageTitle(r.main_delay))) },
];

/** Returns a group of choices for one parameter of /requests. */
const choices = (label, parameter, titles) => h('optgroup', { label },
  Object.entries(titles).map(([value, [title]]) => h('option', { value: `${parameter}=${value}` }, title)));

/**
 * A client may use an ID twice, and a clock may give two requests one time.
 * @param {Request} r
 */
const keyOf = (r) => [r.node, r.time, r.request_id].join(' ');

/**
 * Returns the present state of a request that had not ended. It is marked as unknown if its node does not report it.
 * @param {Request} r
 * @param {AbortSignal} signal
 */
async function askAgain(r, signal) {
  const query = new URLSearchParams({ id: r.request_id, node: r.node, since: r.time, until: new Date(Date.parse(r.time) + 1).toISOString() });
  const list = await askForRequests(`/requests?${query}`, { signal });
  return list?.requests.find((found) => keyOf(found) === keyOf(r)) ?? { ...r, isUnknown: true };
}

const isSearch = () => Boolean($('request-search').value.trim() || $('request-filter').value);

/** One row, which keeps its button, and so the focus, when its request changes. */
class Row {
  /**
   * @param {Request} request
   * @param {(row: Row) => void} open
   */
  constructor(request, open) {
    const time = timeOf(new Date(request.time));
    const button = h('button', { type: 'button', class: 'link whole', 'aria-label': `${time}, details`, on: { click: () => open(this) } }, time);
    this.cells = columns.map((c) => h('td', { class: classOf(c) }));
    this.element = Object.assign(h('tr', null, h('td', null, button), this.cells), { row: this });
    this.request = null;
    this.updatedAt = 0;
    this.updateDetails = null; // set once its details have been opened
  }

  /** @param {Request} request */
  update(request) {
    if (this.request && !this.request.stage) return; // a request that has ended does not change
    this.request = request;
    this.updatedAt = performance.now();
    columns.forEach((c, i) => this.cells[i].replaceChildren(c.cell(request)));
    this.updateDetails?.(request);
  }
}

export class Requests {
  constructor() {
    this.length = 0; // an index of lengths
    this.held = false;
    this.asked = 0; // counts the searches, so that a late answer replaces no newer one
    this.shown = null; // the address of the list that is shown
    this.typing = 0;
    this.opened = null; // the row whose details were opened last
    this.table = table('Recent requests', [{ title: 'Time' }, ...columns]);
    this.empty = h('p', { class: 'empty', hidden: true });
    $('request-list').append(this.table.element, this.empty);
    this.pause = new RowPause(this.table.body, 'The list');
    addArrowKeys(this.table.body);
    $('request-filter').append(h('option', { value: '' }, 'all'), h('option', { value: 'result=unanswered' }, 'no complete response'),
      h('option', { value: 'result=unfinished' }, 'held, queued or running'),
      choices('Main delay', 'main_delay', stages), choices('Cache miss', 'miss_cause', causes));
    this.listen();
  }

  listen() {
    $('request-search').addEventListener('input', () => {
      clearTimeout(this.typing);
      this.typing = setTimeout(() => this.search(0), typingPauseMS);
    });
    for (const id of ['request-filter', 'request-order']) $(id).addEventListener('change', () => this.search(0));
    $('more-requests').addEventListener('click', () => this.search(this.length + 1));
    $('hold').addEventListener('click', () => {
      this.held = !this.held;
      setAttr($('hold'), 'aria-pressed', String(this.held));
      this.pause.show(this.pauseReason());
    });
  }

  /**
   * Shows the requests that have a text and meet a filter.
   * @param {string} text
   * @param {string} filter a parameter of /requests with its value, such as main_delay=queue
   */
  find(text, filter) {
    $('request-search').value = text;
    $('request-filter').value = filter;
    this.search(0);
  }

  /** Asks at once for a list of one of the lengths. If that fails, the next refresh asks again. */
  search(length) {
    this.length = Math.min(length, lengths.length - 1);
    this.load().catch((fault) => setText($('requests-note'), `The search failed: ${fault.message}`));
  }

  path() {
    const query = new URLSearchParams($('request-filter').value);
    query.set('search', $('request-search').value.trim());
    query.set('order', $('request-order').value);
    query.set('limit', lengths[this.length]);
    return `/requests?${query}`;
  }

  /** Returns why rows must neither move, come nor go, or ''. */
  pauseReason() {
    if (this.held) return 'until you press Pause again';
    // On a touch screen, the last row that was tapped counts as hovered.
    const isPointedAt = matchMedia('(hover: hover)').matches && this.table.body.matches(':hover');
    return this.pause.reason() || (isPointedAt ? 'while you point at it' : '');
  }

  /** Reports whether the rows must stay as they are, and tells the reader. A new search gets its list even during a pause. */
  keepsRows(path) {
    const reason = path === this.shown ? this.pauseReason() : '';
    this.pause.show(reason);
    return Boolean(reason);
  }

  /**
   * Asks for the list again. During a pause, that only updates the notes, and the requests that have not ended.
   * @param {AbortSignal} signal
   */
  async refresh(signal) {
    await Promise.all([this.keepsRows(this.path()) && this.followUnfinished(signal), this.load(signal)]);
  }

  /** @param {AbortSignal} [signal] */
  async load(signal) {
    const [asked, path] = [++this.asked, this.path()];
    const list = await askForRequests(path, { signal });
    if (whyNoRequests()) this.showRefusal();
    if (!list || asked !== this.asked) return;
    if (!this.keepsRows(path)) this.showRows(list);
    this.shown = path;
    this.showNotes(list);
  }

  /**
   * Updates some unfinished requests in place: the one whose details were opened last, then those that are most out of date.
   * @param {AbortSignal} signal
   */
  async followUnfinished(signal) {
    const rows = [...this.table.body.rows].map((element) => element.row).sort((a, b) => a.updatedAt - b.updatedAt);
    const unfinished = [...new Set([this.opened, ...rows])].filter((row) => row?.request.stage);
    await Promise.all(unfinished.slice(0, followedAtOnce).map(async (row) => row.update(await askAgain(row.request, signal))));
  }

  /** @param {Row} row */
  open(row) {
    this.opened = row;
    row.updateDetails = showRequest(row.request);
  }

  showRefusal() {
    setHidden(this.table.element, true);
    setHidden($('more-requests'), true);
    setHidden(this.empty, false);
    setText(this.empty, whyNoRequests());
    setText($('requests-note'), 'Not shown to this host.');
  }

  /** @param {RequestList} list */
  showRows({ requests, matched }) {
    const rows = [...new Map(requests.map((r) => [keyOf(r), r])).values()];
    keyed(this.table.body, rows, keyOf, (r) => new Row(r, (row) => this.open(row)).element, ({ row }, r) => row.update(r));
    this.table.element.classList.toggle('without-tenant', !requests.some((r) => r.tenant));
    setHidden(this.table.element, !rows.length);
    setHidden(this.empty, rows.length > 0);
    setText(this.empty, isSearch() ? 'No recent request matches.' : 'No request has ended yet.');
    setHidden($('more-requests'), matched <= requests.length || this.length === lengths.length - 1);
  }

  /** @param {RequestList} list */
  showNotes(list) {
    const matched = isSearch() ? plural(list.matched, 'match', 'matches') : plural(list.matched, 'request');
    const unfinished = list.unfinished ? ` ${count(list.unfinished)} more wait or run.` : '';
    setText($('requests-note'), `${count(this.table.body.rows.length)} of ${matched} on ${plural(list.nodes, 'node')}.${unfinished}`);
    showMissing('requests-lack', list.missing_nodes);
  }
}
