// The node's summary and the further problems, as kvca status prints them. findings.js has the diagnoses.

import { $, h, keyed, setAttr, setText } from './dom.js';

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
      setText(row.firstElementChild, line.text);
    });
}
