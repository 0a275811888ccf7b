// The groups of each model side by side, as in a trial of a new engine version.

import { $, h, keyed, setHidden, setText, table, whole } from './dom.js';
import { count, millis, none, share } from './format.js';
import { showMissing } from './missing.js';

/**
 * An element of `groups` in /cluster/status.
 * @typedef {{model: string, group: string, share_percent: number, rest: boolean, backends: number, eligible: number,
 *   trial: Trial}} Group
 * @typedef {{since?: string, real_percent: ?number, answers: number, errors: number, output_tokens: ?number, load: ?number,
 *   cached_share: ?number, ttft_ms: ?number, tpot_ms: ?number, against?: string,
 *   comparison?: {summary: string, measures: {verdict: string, text: string}[]}}} Trial
 */

/** @type {{title: string, text: (group: Group) => string}[]} */
const figures = [
  { title: 'Share', text: (g) => `${g.rest ? 'the rest, ' : ''}${g.share_percent} %` },
  { title: 'In service', text: (g) => `${count(g.eligible)} of ${count(g.backends)}` },
  { title: 'Responses', text: ({ trial: t }) => (t.answers ? `${count(t.answers)} (${share(t.real_percent / 100)})` : '0') },
  { title: 'Errors', text: ({ trial: t }) => (t.errors ? `${count(t.errors)} (${share(t.errors / (t.errors + t.answers))})` : '0') },
  { title: 'Tokens', text: (g) => count(g.trial.output_tokens) },
  { title: 'Load', text: (g) => g.trial.load?.toFixed(1) ?? none },
  { title: 'Cached', text: (g) => share(g.trial.cached_share) },
  { title: 'First token', text: (g) => millis(g.trial.ttft_ms) },
  { title: 'Per token', text: (g) => millis(g.trial.tpot_ms) },
];

/** @param {Group} g a group that has a comparison */
function verdict({ group, model, trial: t }) {
  const since = t.since ? ` since ${new Date(t.since).toLocaleString()}` : '';
  const measures = t.comparison.measures.map((m) => ` ${m.verdict[0].toUpperCase()}${m.verdict.slice(1)}: ${m.text}.`);
  return `${group} against ${t.against || 'the rest'} of ${model}${since}: ${t.comparison.summary}.${measures.join('')}`;
}

/** The table of groups. It is hidden in a fleet without any. */
export class Groups {
  /** @param {(words: string) => void} findBackends */
  constructor(findBackends) {
    this.findBackends = findBackends;
    this.table = table('The responses of each group since the shares were set', [{ title: 'Group' }, { title: 'Model' }, ...figures.map(({ title }) => ({ title, num: true }))]);
    $('group-list').append(this.table.element);
  }

  /** @param {{groups?: Group[], last_minute_lacks?: string[]}} status */
  update({ groups = [], last_minute_lacks: lacks }) {
    showMissing('groups-lack', lacks);
    setHidden($('groups'), !groups.length);
    keyed(this.table.body, groups, (g) => `${g.group} ${g.model}`,
      (g) => h('tr', null,
        h('th', { scope: 'row' }, h('a', { href: '#backends', on: { click: () => this.findBackends(`group:${g.group}`) } }, g.group || 'No group')),
        h('td', { class: whole(g.model) }, g.model), figures.map(() => h('td', { class: 'num' }))),
      (row, g) => figures.forEach((figure, i) => setText(row.cells[i + 2], figure.text(g))));
    keyed($('group-verdicts'), groups.filter((g) => g.trial.comparison), (g) => `${g.group} ${g.model}`,
      () => h('p'), (line, g) => setText(line, verdict(g)));
  }
}
