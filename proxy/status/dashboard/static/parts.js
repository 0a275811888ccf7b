// The parts of a whole, such as the stages of a request: as one bar, and as its legend.

import { h, keyed, setAttr, setText, svg } from './dom.js';

/**
 * One part. Its key picks its colour in the style sheet. Its texts follow the title in a legend.
 * @typedef {{key: string, title: string, value: number, texts?: string[]}} Part
 */

/** @param {{value: number}[]} parts */
export const sumOf = (parts) => parts.reduce((sum, part) => sum + part.value, 0);

/** Returns an empty bar for setStack. */
export const stack = () => svg('svg', { class: 'stack', viewBox: '0 0 100 8', preserveAspectRatio: 'none', 'aria-hidden': 'true' });

/**
 * Draws parts side by side.
 * @param {SVGElement} bar
 * @param {Part[]} parts
 * @param {number} [whole] the value of the bar's full width
 * @param {number} [before] the value that is left empty before the first part
 */
export function setStack(bar, parts, whole = sumOf(parts), before = 0) {
  let x = before;
  const placed = parts.filter((part) => part.value > 0).map((part) => ({ ...part, x: (x += part.value) - part.value }));
  keyed(bar, placed, (part) => part.key, (part) => svg('rect', { 'data-shade': part.key, height: 8 }), (rect, part) => {
    setAttr(rect, 'x', (100 * part.x / whole).toFixed(2));
    setAttr(rect, 'width', (100 * part.value / whole).toFixed(2));
  });
}

/** @param {string} key */
export const swatch = (key) => h('span', { class: 'swatch', 'data-shade': key });

/**
 * Lists parts with their colours.
 * @param {HTMLElement} list
 * @param {Part[]} parts
 */
export function setLegend(list, parts) {
  keyed(list, parts, (part) => part.key,
    (part) => h('li', null, swatch(part.key), h('span', null, part.title), part.texts.map(() => h('b'))),
    (row, part) => {
      setAttr(row, 'class', part.value ? null : 'absent');
      part.texts.forEach((text, i) => setText(row.children[i + 2], text));
    });
}
