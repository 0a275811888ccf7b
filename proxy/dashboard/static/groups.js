// The groups of each model side by side, as in a trial of a new engine version.

import { $, h, keyed, setHidden, setText, table, whole } from './dom.js';
import { count, millis, share } from './format.js';

/**
 * An element of `groups` in /cluster/status.
 * @typedef {{model: string, group: string, share_percent: number, rest: boolean, backends: number, eligible: number,
 *   last_minute: {answers: number, errors: number, cached_share: ?number, ttft_ms: ?number, tpot_ms: ?number, answer_ms: ?number}}} Group
 */

/** @type {{title: string, text: (group: Group) => string}[]} */
const figures = [
  { title: 'Share', text: (g) => `${g.rest ? 'the rest, ' : ''}${g.share_percent} %` },
  { title: 'In service', text: (g) => `${count(g.eligible)} of ${count(g.backends)}` },
  { title: 'Answers', text: (g) => count(g.last_minute.answers) },
  { title: 'Errors', text: ({ last_minute: m }) => (m.errors ? `${count(m.errors)} (${share(m.errors / (m.errors + m.answers))})` : '0') },
  { title: 'Cached', text: (g) => share(g.last_minute.cached_share) },
  { title: 'First token', text: (g) => millis(g.last_minute.ttft_ms) },
  { title: 'Per token', text: (g) => millis(g.last_minute.tpot_ms) },
  { title: 'Answer', text: (g) => millis(g.last_minute.answer_ms) },
];

/** The table of groups. It is hidden in a fleet without any. */
export class Groups {
  /** @param {(words: string) => void} findBackends */
  constructor(findBackends) {
    this.findBackends = findBackends;
    this.table = table('The last minute by group', [{ title: 'Group' }, { title: 'Model' }, ...figures.map(({ title }) => ({ title, num: true }))]);
    $('group-list').append(this.table.element);
  }

  /** @param {{groups?: Group[]}} status */
  update({ groups = [] }) {
    setHidden($('groups'), !groups.length);
    keyed(this.table.body, groups, (g) => `${g.group} ${g.model}`,
      (g) => h('tr', null,
        h('th', { scope: 'row' }, h('a', { href: '#backends', on: { click: () => this.findBackends(`group:${g.group}`) } }, g.group || 'No group')),
        h('td', { class: whole(g.model) }, g.model), figures.map(() => h('td', { class: 'num' }))),
      (row, g) => figures.forEach((figure, i) => setText(row.cells[i + 2], figure.text(g))));
  }
}
