// A picture of how the parts of a whole change over time: one column for each step, filled from the bottom.

import { h, keyed, setAttr, setText, svg } from './dom.js';
import { timeOf } from './format.js';
import { sumOf } from './parts.js';

/** @typedef {{atMS: number, parts: import('./parts.js').Part[]}} Step */

// The picture leaves out the empty steps at its start, but has at least this many.
const minSteps = 6;

/**
 * Returns the outline of one part in all steps. A step is 1 wide and 100 high.
 * @param {Step[]} steps
 * @param {number} index the part's place in each step
 */
function outline(steps, index) {
  return steps.map(({ parts }, x) => {
    if (!parts[index].value) return '';
    const [below, own] = [sumOf(parts.slice(0, index)), parts[index].value].map((value) => 100 * value / sumOf(parts));
    return `M${x} ${(100 - below).toFixed(1)}v${(-own).toFixed(1)}h1v${own.toFixed(1)}z`;
  }).join('');
}

export class ShareHistory {
  /** @param {() => void} onPoint is called when the pointer has moved to another step, or has left */
  constructor(onPoint) {
    this.steps = [];
    this.at = null; // the index of the step under the pointer
    this.layers = svg('g');
    this.cursor = svg('rect', { class: 'cursor', height: 100, width: 0 });
    this.plot = svg('svg', { preserveAspectRatio: 'none', role: 'img' }, this.layers, this.cursor);
    this.times = [h('span'), h('span'), h('span')];
    this.element = h('div', { class: 'history' },
      h('div', { class: 'levels', 'aria-hidden': 'true' }, ['100 %', '50 %', '0 %'].map((level) => h('span', null, level))), this.plot,
      h('div', { class: 'times', 'aria-hidden': 'true' }, this.times));
    const point = (at) => {
      if (at === this.at) return;
      this.at = at;
      setAttr(this.cursor, 'x', at ?? 0);
      setAttr(this.cursor, 'width', at === null ? 0 : 1);
      onPoint();
    };
    this.plot.addEventListener('pointermove', (event) => {
      const { left, width } = this.plot.getBoundingClientRect();
      point(Math.floor((event.clientX - left) / width * this.steps.length));
    });
    this.plot.addEventListener('pointerleave', () => point(null));
  }

  /** @returns {Step | undefined} the step under the pointer */
  pointed() {
    return this.steps[this.at];
  }

  /**
   * @param {Step[]} all at least one, the oldest first, each with the same parts in the same order
   * @param {string} description what the picture shows, for screen readers
   */
  update(all, description) {
    const first = all.findIndex((step) => sumOf(step.parts) > 0);
    const steps = all.slice(Math.max(Math.min(first, all.length - minSteps), 0));
    this.steps = steps;
    setAttr(this.plot, 'viewBox', `0 0 ${steps.length} 100`);
    setAttr(this.plot, 'aria-label', description);
    keyed(this.layers, steps[0].parts.map((part, index) => ({ ...part, index })), (part) => part.key,
      (part) => svg('path', { 'data-shade': part.key }), (path, part) => setAttr(path, 'd', outline(steps, part.index)));
    const timeAt = (i) => timeOf(new Date(steps[i].atMS));
    [timeAt(0), timeAt(Math.floor(steps.length / 2)), 'now'].forEach((text, i) => setText(this.times[i], text));
  }
}
