// What each tenant and each model has used in the last minute, and how it was served.

import { $, bar, h, keyed, setAttr, setBar, setHidden, setText, table, whole } from './dom.js';
import { count, millis, names, none, plural, share, short } from './format.js';

/**
 * A row of `usage` in /cluster/status.
 * @typedef {{name: string, requests: number, failed: number, refused: number, invalid: number, abandoned: number,
 *   prompt_tokens: number, output_tokens: number,
 *   estimated_tokens: number, cached_share: ?number, first_token_p50_ms: ?number, first_token_p90_ms: ?number,
 *   running: number, waiting: number, longest_wait_s: number, share: ?number}} Row
 */

const shown = 10;
const noTenant = '(none)';
// The node's summary warns from this wait on.
const longWaitS = 10;

/** @type {{title: string, minor?: boolean, text: (row: Row) => string, mark?: (row: Row) => unknown}[]} */
const figures = [
  { title: 'Requests', text: (r) => count(r.requests) },
  { title: 'Failed', minor: true, text: (r) => count(r.failed), mark: (r) => r.failed && 'bad' },
  { title: 'Refused', minor: true, text: (r) => count(r.refused + r.invalid) },
  { title: 'Client left', minor: true, text: (r) => count(r.abandoned) },
  { title: 'Tokens', text: (r) => short(r.prompt_tokens + r.output_tokens + r.estimated_tokens) },
  { title: 'Cached', minor: true, text: (r) => share(r.cached_share) },
  { title: 'First token, median', minor: true, text: (r) => millis(r.first_token_p50_ms) },
  { title: 'First token, p90', text: (r) => millis(r.first_token_p90_ms) },
  { title: 'Waiting', text: (r) => count(r.waiting) },
  { title: 'Longest wait', minor: true, text: (r) => (r.waiting ? millis(r.longest_wait_s * 1000) : none), mark: (r) => r.longest_wait_s >= longWaitS && 'warn' },
  { title: 'Running', minor: true, text: (r) => count(r.running) },
];

/** One table, which shows its first rows until all are asked for. */
class UsageTable {
  constructor(id, title, noun) {
    this.box = $(id);
    this.noun = noun;
    this.rows = [];
    this.table = table(`The last minute by ${noun}`, [{ title }, ...figures.map((f) => ({ ...f, num: true })), { title: 'Share', num: true }]);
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
        h('td', { class: 'num' }, h('span', { class: 'with-bar' }, h('span'), bar()))),
      (row, r) => {
        figures.forEach((figure, i) => {
          setText(row.cells[i + 1], figure.text(r));
          setAttr(row.cells[i + 1], 'class', ['num', figure.minor && 'minor', figure.mark?.(r)].filter(Boolean).join(' '));
        });
        const [text, drawn] = row.lastElementChild.firstElementChild.children;
        setText(text, share(r.share));
        setBar(drawn, r.share);
      });
  }
}

export class Usage {
  constructor() {
    this.tenants = new UsageTable('tenant-usage', 'Tenant', 'tenant');
    this.models = new UsageTable('models', 'Model', 'model');
  }

  /** @param {{usage: {tenants: Row[], models: Row[], lacks?: string[]}}} status */
  update({ usage: { tenants, models, lacks = [] } }) {
    const hasTenants = tenants.some((t) => t.name !== noTenant);
    this.tenants.update(hasTenants ? tenants : []);
    this.models.update(models);
    setText($('usage-title'), hasTenants ? 'Tenants and models' : 'Models');
    const covers = lacks.length ? `The last minute, without the requests of ${names(lacks)}.` : 'The last minute on all nodes.';
    setText($('usage-note'), models.length ? `${covers} Share is the part of all running requests.` : `${covers} There was no request.`);
    setAttr($('usage-note'), 'class', lacks.length ? 'note warn' : 'note');
  }
}
