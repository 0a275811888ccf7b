// What each tenant and each model has used in the last minute, and how it was served.

import { $, bar, h, keyed, setAttr, setBar, setHidden, setText, table, whole } from './dom.js';
import { count, millis, none, plural, share, short } from './format.js';
import { showMissing } from './missing.js';

/**
 * A row of `usage` in /cluster/status.
 * @typedef {{name: string, requests: number, failed: number, refused: number, invalid: number, abandoned: number,
 *   prompt_tokens: number, output_tokens: number,
 *   estimated_tokens: number, cached_share: ?number, first_token_p50_ms: ?number, first_token_p90_ms: ?number,
 *   running: number, waiting: number, longest_wait_s: number, share: ?number, tpot_ms: ?number, room_share?: number, due_share?: number,
 *   behind_higher_priority?: boolean, flex?: {others_longest_wait_s: number}}} Row
 */

const shown = 10;
const noTenant = '(none)';
// The node's summary warns from this wait on.
const longWaitS = 10;
const waitsLong = (r) => !r.behind_higher_priority && (r.flex?.others_longest_wait_s ?? r.longest_wait_s) >= longWaitS;

/** @type {{title: string, minor?: boolean, text: (row: Row) => string, mark?: (row: Row) => unknown}[]} */
const figures = [
  { title: 'Requests', text: (r) => count(r.requests) },
  { title: 'Failed', minor: true, text: (r) => count(r.failed), mark: (r) => r.failed && 'bad' },
  { title: 'Rejected', minor: true, text: (r) => count(r.refused + r.invalid) },
  { title: 'Client left', minor: true, text: (r) => count(r.abandoned) },
  { title: 'Tokens', text: (r) => short(r.prompt_tokens + r.output_tokens + r.estimated_tokens) },
  { title: 'Cached', minor: true, text: (r) => share(r.cached_share) },
  { title: 'First token, median', minor: true, text: (r) => millis(r.first_token_p50_ms) },
  { title: 'First token, p90', text: (r) => millis(r.first_token_p90_ms) },
  { title: 'Per token', text: (r) => millis(r.tpot_ms) },
  { title: 'Waiting', text: (r) => count(r.waiting) },
  { title: 'Longest wait', minor: true, text: (r) => (r.waiting ? millis(r.longest_wait_s * 1000) : none), mark: (r) => waitsLong(r) && 'warn' },
  { title: 'Running', minor: true, text: (r) => count(r.running) },
];

/** One table, which shows its first rows until all are asked for. */
class UsageTable {
  constructor(id, title, noun) {
    this.box = $(id);
    this.noun = noun;
    this.rows = [];
    this.table = table(`The last minute by ${noun}`, [{ title }, ...figures.map((f) => ({ ...f, num: true })), { title: 'Share', num: true }, { title: 'Due', num: true, class: 'room' }]);
    this.more = h('button', { type: 'button', class: 'link', 'aria-expanded': 'false', on: { click: () => this.toggle() } });
    this.box.append(this.table.element, this.more);
  }

  toggle() {
    this.all = !this.all;
    setAttr(this.more, 'aria-expanded', String(this.all));
    this.update(this.rows);
  }

  /** @param {Row[]} rows */
  update(rows) {
    this.rows = rows;
    setHidden(this.box, !rows.length);
    setHidden(this.more, rows.length <= shown);
    setText(this.more, this.all ? `Show the first ${shown}` : `Show all ${plural(rows.length, this.noun)}`);
    // The node sorts by wait and tokens. By name, rows stay where they are.
    const list = (this.all ? rows : rows.slice(0, shown)).toSorted((a, b) => a.name.localeCompare(b.name, 'en', { numeric: true }));
    keyed(this.table.body, list, (r) => r.name,
      (r) => h('tr', null, h('th', { scope: 'row', class: whole(r.name) }, r.name || noTenant), figures.map(() => h('td')),
        h('td', { class: 'num' }, h('span', { class: 'with-bar' }, h('span'), bar())), h('td', { class: 'num room' })),
      (row, r) => {
        figures.forEach((figure, i) => {
          setText(row.cells[i + 1], figure.text(r));
          setAttr(row.cells[i + 1], 'class', ['num', figure.minor && 'minor', figure.mark?.(r)].filter(Boolean).join(' '));
        });
        const [text, drawn] = row.cells[figures.length + 1].firstElementChild.children;
        setText(text, share(r.room_share ?? r.share));
        setBar(drawn, r.room_share ?? r.share);
        setText(row.lastElementChild, share(r.due_share));
      });
  }
}

export class Usage {
  constructor() {
    this.tenants = new UsageTable('tenant-usage', 'Tenant', 'tenant');
    this.models = new UsageTable('models', 'Model', 'model');
    this.foldedModels = new UsageTable('model-usage', 'Model', 'model');
  }

  /** @param {{usage: {tenants: Row[], models: Row[], lacks?: string[]}, queue?: {limited?: boolean}}} status */
  update({ usage: { tenants, models, lacks = [] }, queue }) {
    const hasTenants = tenants.some((t) => t.name !== noTenant);
    this.tenants.update(hasTenants ? tenants : []);
    this.models.update(hasTenants ? [] : models);
    this.foldedModels.update(hasTenants ? models : []);
    setHidden($('by-model'), !hasTenants);
    const hasDues = hasTenants && Boolean(queue?.limited);
    $('tenant-usage').classList.toggle('without-room', !hasDues);
    const meaning = hasDues ? 'Share is a tenant’s part of the engines’ use right now, and Due the part that the settings give it.' : 'Share is the part of the requests that run right now.';
    setText($('usage-title'), hasTenants ? 'Tenants' : 'Models');
    const covers = lacks.length ? 'The last minute.' : 'The last minute on all nodes.';
    setText($('usage-note'), models.length ? `${covers} ${meaning}` : `${covers} No request was counted.`);
    for (const id of ['usage-lack', 'by-model-lack']) showMissing(id, lacks);
  }
}
