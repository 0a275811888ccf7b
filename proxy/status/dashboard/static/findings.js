// The node's findings: the list of kvca status and the log.

import { $, h, keyed, setHidden, setProse, setText } from './dom.js';
import { plural } from './format.js';

const shown = 6;

/**
 * Shows the first findings, and how many more there are.
 * @param {{findings?: {kind: string, backend?: string, model?: string, problem: string, cost: string, advice: string}[]}} status
 * @param {(id: string) => void} showBackend
 */
export function showFindings(status, showBackend) {
  const all = status.findings ?? [];
  const rows = all.slice(0, shown).map((f, i) => ({ ...f, key: `${i} ${f.kind} ${f.backend}` }));
  keyed($('findings'), rows, (f) => f.key,
    (f) => h('li', null, h('strong'), h('span'), h('span'), f.backend && h('a', { href: '#backends', on: { click: () => showBackend(f.backend) } }, `Show ${f.backend}`)),
    (row, f) => [f.problem, f.cost, `What to do: ${f.advice}`].forEach((text, i) => setProse(row.children[i], text)));
  setHidden($('findings'), all.length === 0);
  setHidden($('more-findings'), all.length <= shown);
  setText($('more-findings'), `${plural(all.length - shown, 'more finding')}: kvca status lists all.`);
}
