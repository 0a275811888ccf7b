// What each tenant and each model has used in the last minute, and how it was served.

import { $, bar, classOf, h, keyed, setAttr, setBar, setHidden, setText, table, whole } from './dom.js';
import { count, millis, plural, share, short } from './format.js';
import { showMissing } from './missing.js';
import { Sorting } from './rows.js';

/**
 * A row of `usage` in /cluster/status.
 * @typedef {{name: string, requests: number, failed: number, refused: number, invalid: number, abandoned: number,
 *   prompt_tokens: number, output_tokens: number,
 *   estimated_tokens: number, cached_share: ?number, first_token_p50_ms: ?number, first_token_p90_ms: ?number,
 *   running: number, waiting: number, longest_wait_s: number, share: ?number, tpot_ms: ?number, room_share?: number, due_share?: number,
 *   behind_higher_priority?: boolean, flex?: {others_longest_wait_s: number}}} Row
 */

const shown = 10;
export const noTenant = '(none)';
// The node's summary warns from this wait on.
const longWaitS = 10;
const waitsLong = (r) => !r.behind_higher_priority && (r.flex?.others_longest_wait_s ?? r.longest_wait_s) >= longWaitS;

const tokensOf = (r) => r.tokens ?? r.prompt_tokens + r.output_tokens + r.estimated_tokens;

/**
 * A column of numbers, which sorts the highest first and unknown ones last.
 * @param {string} title
 * @param {(row: Row) => ?number} of
 * @param {(value: ?number) => string} format
 * @param {{minor?: boolean, class?: string, mark?: (row: Row) => unknown}} [options]
 */
const figure = (title, of, format, options) => ({ title, num: true, text: (r) => format(of(r)), value: (r) => -(of(r) ?? -1), ...options });

const tokens = figure('Tokens', tokensOf, short);
const figures = [
  figure('Requests', (r) => r.requests, count),
  figure('Failed', (r) => r.failed, count, { mark: (r) => r.failed && 'bad' }),
  figure('Rejected', (r) => r.refused + r.invalid, count, { minor: true }),
  figure('Client left', (r) => r.abandoned, count, { minor: true }),
  tokens,
  figure('Cached', (r) => r.cached_share, share, { minor: true }),
  figure('First token, median', (r) => r.first_token_p50_ms, millis, { minor: true }),
  figure('First token, p90', (r) => r.first_token_p90_ms, millis),
  figure('Per token', (r) => r.tpot_ms, millis),
  figure('Waiting', (r) => r.waiting, count),
  figure('Longest wait', (r) => (r.waiting ? r.longest_wait_s * 1000 : null), millis, { minor: true, mark: (r) => waitsLong(r) && 'warn' }),
  figure('Running', (r) => r.running, count, { minor: true }),
  figure('Share', (r) => r.room_share ?? r.share, share),
  figure('Due', (r) => r.due_share, share, { class: 'room' }),
];

// A row of `usage.users` has fewer fields.
const userFigures = [
  figure('Requests', (r) => r.requests, count),
  figure('Rejected', (r) => r.refused, count, { mark: (r) => r.refused && 'warn' }),
  tokens,
  figure('Running', (r) => r.running, count, { minor: true }),
  figure('Waiting', (r) => r.waiting, count),
  figure('Longest wait', (r) => r.longest_wait_s * 1000 || null, millis, { minor: true }),
];

/** @param {{tenant?: string, key?: string, key_note?: string, user?: string}} u */
const userName = (u) => [u.user || u.key_note || u.key, u.tenant && `(${u.tenant})`].filter(Boolean).join(' ');

/** One table, which shows its first rows until all are asked for. They begin in the node's order, which is by wait and tokens. */
class UsageTable {
  constructor(id, title, noun, columns = figures) {
    this.figures = columns;
    this.box = $(id);
    this.noun = noun;
    this.rows = [];
    this.sorting = new Sorting([{ title, value: (r) => r.name }, ...columns], null, () => this.update(this.rows));
    this.table = table(`The last minute by ${noun}; the buttons in the head sort`, []);
    this.table.element.tHead.rows[0].append(...this.sorting.heads);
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
    const most = Math.max(...rows.map(tokensOf));
    keyed(this.table.body, this.sorting.sorted(rows).slice(0, this.all ? rows.length : shown), (r) => r.id ?? r.name,
      (r) => h('tr', null, h('th', { scope: 'row', class: whole(r.name) }, r.name || noTenant),
        this.figures.map((f) => h('td', null, f === tokens && h('span', { class: 'with-bar' }, h('span'), bar())))),
      (row, r) => {
        this.figures.forEach((f, i) => {
          const cell = row.cells[i + 1];
          setText(cell.querySelector('.with-bar span') ?? cell, f.text(r));
          setAttr(cell, 'class', [classOf(f), f.mark?.(r)].filter(Boolean).join(' '));
        });
        setBar(row.querySelector('.bar'), tokensOf(r) / most);
      });
  }
}

export class Usage {
  constructor() {
    this.tenants = new UsageTable('tenant-usage', 'Tenant', 'tenant');
    this.users = new UsageTable('user-usage', 'Notable user', 'user', userFigures);
    this.models = new UsageTable('models', 'Model', 'model');
    this.foldedModels = new UsageTable('model-usage', 'Model', 'model');
  }

  /** @param {{usage: {tenants: Row[], models: Row[], users?: object[], lacks?: string[]}, queue?: {limited?: boolean}}} status */
  update({ usage: { tenants, models, users = [], lacks = [] }, queue }) {
    const hasTenants = tenants.some((t) => t.name !== noTenant);
    this.tenants.update(hasTenants ? tenants : []);
    this.users.update(users.map((u, id) => ({ ...u, id: `${id} ${userName(u)}`, name: userName(u) })));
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
