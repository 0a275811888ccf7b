// Which nodes the headline figures cover, and the last minute of each model.

import { $, h, keyed, setAttr, setHidden, setText, table, whole } from './dom.js';
import { count, millis, names, plural, rate, share } from './format.js';

/**
 * An element of `models` in /live.
 * @typedef {{model: string, requests: number, errors: number, refused: number, prompt_tokens: number,
 *   cached_tokens: number, output_tokens: number, ttft_p50_ms: ?number, ttft_p90_ms: ?number}} Model
 */

/** @type {{title: string, text: (model: Model, seconds: number) => string}[]} */
const figures = [
  { title: 'Requests/s', text: (m, seconds) => rate(m.requests / seconds) },
  { title: 'First token, median', text: (m) => millis(m.ttft_p50_ms) },
  { title: '90th percentile', text: (m) => millis(m.ttft_p90_ms) },
  { title: 'From cache', text: (m) => share(m.cached_tokens / m.prompt_tokens) },
  { title: 'Output tokens/s', text: (m, seconds) => rate(m.output_tokens / seconds) },
  { title: 'Failed', text: (m) => count(m.errors) },
  { title: 'Refused', text: (m) => count(m.refused) },
];

/** @type {(nodes: number, missing: string[]) => string} */
function coverage(nodes, missing) {
  if (missing.length) return `Traffic of ${count(nodes)} of ${plural(nodes + missing.length, 'node')}: no figures from ${names(missing)}.`;
  return nodes === 1 ? 'Traffic of this node, which has no peers.' : `Traffic of the whole cluster: ${plural(nodes, 'node')}.`;
}

/** The line above the tiles, and the table below them. */
export class Models {
  constructor() {
    this.table = table('The last minute by model', [{ title: 'Model, last minute' }, ...figures.map(({ title }) => ({ title, num: true }))]);
    $('models').append(this.table.element);
  }

  /** @param {{nodes?: number, missing_nodes?: string[], models?: Model[], last_minute: {over_s: number}}} live */
  update({ nodes = 1, missing_nodes: missing = [], models = [], last_minute: minute }) {
    setText($('coverage'), coverage(nodes, missing));
    setAttr($('coverage'), 'class', missing.length ? 'note warn' : 'note');
    setHidden($('models'), !models.length);
    keyed(this.table.body, models, (m) => m.model,
      (m) => h('tr', null, h('th', { scope: 'row', class: whole(m.model) }, m.model || 'Other requests'), figures.map(() => h('td', { class: 'num' }))),
      (row, m) => figures.forEach((figure, i) => setText(row.cells[i + 1], figure.text(m, minute.over_s))));
  }
}
