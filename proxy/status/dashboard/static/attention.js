// The node's summary and the further problems, as kvca status prints them, and the backends that are down.
// findings.js has the diagnoses.

import { $, h, keyed, setAttr, setHidden, setProse, setText } from './dom.js';

/** @typedef {{level: string, about?: string, text: string}} Problem */

const classes = { fault: 'bad', warning: 'warn', note: 'plain', well: 'good' };
const words = { fault: 'Fault', warning: 'Warning', note: 'Note' };
const sections = { usage: '#usage', findings: '#findings', members: '#cluster', backends: '#backends', discovery: '#discovery', queue: '#limits', index: '#inside' };

/** @param {{summary: {level: string, text: string, problems: Problem[]}}} status */
export function showAttention({ summary: { level, text, problems } }) {
  // Unless all is well, the summary quotes the first problem.
  const [first, ...rest] = level === 'well' ? [{}, ...problems] : problems;
  const lines = [{ ...first, level, text }, ...rest.map((p) => ({ ...p, text: `${words[p.level]}: ${p.text}` }))];
  keyed($('attention'), lines.map((line, i) => ({ ...line, key: `${i} ${line.about}` })), (line) => line.key,
    (line) => h('li', null, h(line.about ? 'a' : 'span', { href: sections[line.about] })),
    (row, line) => {
      setAttr(row, 'class', classes[line.level]);
      setProse(row.firstElementChild, line.text);
    });
}

// So many backends are listed, which leaves the first screen to the tiles.
const shownDown = 3;

/**
 * Lists the first unhealthy backends with their errors. Each links to its row.
 * @param {{backends: {id: string, health: string, last_error?: string}[]}} status
 * @param {(words: string) => void} findBackends
 */
export function showDown({ backends }, findBackends) {
  const down = backends.filter((b) => b.health === 'unhealthy');
  const rows = down.slice(0, shownDown).map((b) => ({ words: b.id, name: b.id, why: b.last_error ?? '' }));
  if (down.length > shownDown) rows.push({ words: 'health:unhealthy', name: `${down.length - shownDown} more`, why: '' });
  keyed($('down'), rows, (row) => row.words,
    (row) => h('li', null, h('a', { href: '#backends', class: 'state unhealthy', on: { click: () => findBackends(row.words) } }), h('span', { class: 'note' })),
    (item, row) => {
      setText(item.firstElementChild, row.name);
      setText(item.lastElementChild, row.why);
    });
  setHidden($('down'), !down.length);
}
