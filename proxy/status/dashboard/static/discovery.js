// The discovery sources: what each lists, when it last answered, and its error.

import { $, h, keyed, setHidden, setText, table } from './dom.js';
import { count, names, none, timeOf } from './format.js';

/**
 * An element of `discovery` in /cluster/status.
 * @typedef {{source: string, state: string, backends: number, last_answer?: string,
 *   error?: string, borrowed_from?: string, models?: string[]}} Source
 */

const columns = [
  { title: 'Source' }, { title: 'State' }, { title: 'Backends', num: true }, { title: 'Last response' }, { title: 'Models' }, { title: 'Error' },
];

/** @type {(source: Source) => string[]} */
const cells = (source) => [
  source.borrowed_from ? `${source.state}, using the list of ${source.borrowed_from}` : source.state,
  count(source.backends),
  source.last_answer ? timeOf(new Date(source.last_answer)) : 'never',
  names(source.models ?? []) || none,
  source.error ?? none,
];

/** The table of sources. It is hidden on a node without any. */
export class Discovery {
  constructor() {
    this.table = table('Discovery sources', columns);
    $('discovery-list').append(this.table.element);
  }

  /** @param {{discovery?: Source[]}} status */
  update({ discovery = [] }) {
    setHidden($('discovery'), !discovery.length);
    keyed(this.table.body, discovery, (s) => s.source,
      (s) => h('tr', null, h('th', { scope: 'row' }, s.source), columns.slice(1).map((c) => h('td', { class: c.num && 'num' }))),
      (row, s) => cells(s).forEach((text, i) => setText(row.cells[i + 1], text)));
  }
}
