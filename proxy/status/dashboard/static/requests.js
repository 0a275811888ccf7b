// The recent requests of all nodes, with a search. The nodes do the searching.

import { askForRequests, whyNoRequests } from './api.js';
import { $, classOf, h, keyed, setAttr, setHidden, setText, table } from './dom.js';
import { count, millis, names, none, plural, share, short, timeOf } from './format.js';
import { setStack, stack, swatch } from './parts.js';
import { causes, causeTitle, partsOf, showRequest, stages, stageTitle, statusOf } from './request.js';

/**
 * @typedef {import('./request.js').Request} Request
 * @typedef {{requests: Request[], matched: number, unfinished?: number, nodes: number, missing_nodes?: string[]}} RequestList
 */

// The list has the first of these lengths, and the next one at each "Show more".
const lengths = [12, 50, 200];
const typingPauseMS = 200;

/** Shows a text that a client has chosen, cut to one line. */
const clipped = (text, kind = '') => h('span', { class: `clipped ${kind}`.trim(), title: text }, text || none);

/** @param {Request} r */
function tookCell(r) {
  const bar = stack();
  setStack(bar, partsOf(r.timeline));
  return h('span', { class: 'with-bar' }, h('span', null, millis(r.duration_ms)), bar);
}

const labelled = (key, title) => h('span', { class: 'labelled' }, swatch(key), title);

/** @param {Request} r */
function timeCell(r) {
  const time = timeOf(new Date(r.time));
  return h('button', { type: 'button', class: 'link whole', 'aria-label': `${time}, details`, on: { click: () => showRequest(r) } }, time);
}

/** @type {{title: string, num?: boolean, minor?: boolean, class?: string, cell: (r: Request) => Node | string}[]} */
const columns = [
  { title: 'Time', cell: timeCell },
  { title: 'ID', minor: true, cell: (r) => clipped(r.request_id, 'id') },
  { title: 'Node', minor: true, cell: (r) => clipped(r.node) },
  { title: 'Model', cell: (r) => clipped(r.model || r.alias || '') },
  { title: 'Tenant', minor: true, class: 'tenant', cell: (r) => clipped(r.tenant) },
  { title: 'Backend', minor: true, cell: (r) => clipped(r.backend) },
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
 * Says whose requests a list lacks, or returns ''.
 * @param {RequestList} list
 */
function lacking({ missing_nodes: missing = [] }) {
  return missing.length ? `No answer from ${names(missing)}.` : '';
}

export class Requests {
  constructor() {
    this.length = 0; // an index of lengths
    this.held = false;
    this.asked = 0; // counts the searches, so that a late answer replaces no newer one
    this.shown = null; // the address of the list that is shown
    this.typing = 0;
    this.table = table('Recent requests', columns);
    this.empty = h('p', { class: 'empty', hidden: true });
    $('request-list').append(this.table.element, this.empty);
    $('request-filter').append(h('option', { value: '' }, 'all'), h('option', { value: 'result=unanswered' }, 'not answered'),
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

  /** Rows must not move while they are read. */
  isHeld() {
    return this.held || $('dialog').open || $('request-list').contains(document.activeElement) || this.table.body.matches(':hover');
  }

  /**
   * Asks for the list again, unless it is held.
   * @param {AbortSignal} signal
   */
  async refresh(signal) {
    if (this.shown === this.path() && this.isHeld()) setText($('requests-note'), 'Held while you read.');
    else await this.load(signal);
  }

  /** @param {AbortSignal} [signal] */
  async load(signal) {
    const [asked, path] = [++this.asked, this.path()];
    const list = await askForRequests(path, { signal });
    if (whyNoRequests()) this.showRefusal();
    if (!list || asked !== this.asked || (path === this.shown && this.isHeld())) return;
    this.shown = path;
    this.render(list);
  }

  showRefusal() {
    setHidden(this.table.element, true);
    setHidden($('more-requests'), true);
    setHidden(this.empty, false);
    setText(this.empty, whyNoRequests());
    setText($('requests-note'), 'Not shown to this host.');
  }

  /** @param {RequestList} list */
  render(list) {
    const { requests, matched } = list;
    const isSearch = Boolean($('request-search').value.trim() || $('request-filter').value);
    // A client may use an ID twice, and a clock may give two requests one time. An unfinished request gets a new row as it ages.
    const rows = [...new Map(requests.map((r) => [[r.node, r.time, r.request_id, r.stage && r.duration_ms].join(' '), r]))];
    keyed(this.table.body, rows, ([key]) => key, ([, r]) => h('tr', null, columns.map((c) => h('td', { class: classOf(c) }, c.cell(r)))), () => {});
    this.table.element.classList.toggle('without-tenant', !requests.some((r) => r.tenant));
    setHidden(this.table.element, !rows.length);
    setHidden(this.empty, rows.length > 0);
    setText(this.empty, isSearch ? 'No recent request matches.' : 'No request has ended yet.');
    const unfinished = list.unfinished ? ` ${count(list.unfinished)} more wait or run.` : '';
    setText($('requests-note'), `${count(rows.length)} of ${plural(matched, isSearch ? 'match' : 'request', isSearch ? 'matches' : 'requests')} on ${plural(list.nodes, 'node')}.${unfinished}`);
    setText($('requests-lack'), lacking(list));
    setHidden($('more-requests'), matched <= requests.length || this.length === lengths.length - 1);
  }
}
