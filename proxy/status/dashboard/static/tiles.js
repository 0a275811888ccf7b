// Figures at a glance, each with a chart of up to ten minutes.

import uPlot from './vendor/uPlot.esm.js';
import { colour } from './colour.js';
import { $, h, setAttr, setText } from './dom.js';
import { count, millis, minuteOf, none, rate, share, timeOf } from './format.js';
import { onTheme } from './theme.js';

const height = 104;
const font = '11px system-ui, sans-serif';

// A tile's lines are columns of the series, the first drawn above the others.
const kinds = [
  {
    title: 'Requests per second', lines: [['requests', 'accent']], show: rate, floor: 1,
    now: (s) => [rate(s.series.rate('requests', 10)), `${count(s.total.requests)} in the last minute`],
  },
  {
    title: 'First token, median', lines: [['p50', 'accent'], ['p90', 'second']], show: millis, floor: 10,
    now: (s) => [millis(s.total.first_token_p50_ms), firstTokenNote(s.total)],
  },
  {
    title: 'From cache', lines: [['share', 'accent']], show: share, top: 1,
    now: (s) => [share(s.total.cached_share), hitNote(s.total)],
  },
  {
    title: 'Running', lines: [['running', 'accent']], show: count, floor: 4,
    now: (s) => [count(s.total.running), 'at the engines now'],
  },
  {
    title: 'Waiting', lines: [['queued', 'accent']], show: count, floor: 4,
    now: (s) => [count(s.total.waiting), 'in the gateway now'],
  },
  {
    title: 'Errors per second', lines: [['errorsSmooth', 'bad'], ['refusedSmooth', 'second']], show: rate, floor: 1,
    now: (s) => [rate(s.series.rate('errors', 10)), `${count(s.total.failed)} failed, ${count(s.total.refused + s.total.invalid + s.total.abandoned)} rejected or abandoned`],
  },
];

function hitNote(total) {
  if (!total.requests) return 'no request in a minute';
  return total.cached_share === null ? 'engines report none' : 'of prompt tokens';
}

const firstTokenNote = (total) => (total.first_token_p90_ms === null ? 'no streaming response' : `90th percentile ${millis(total.first_token_p90_ms)}`);

// Labels less than a minute apart need their seconds. If no round time is in range, uPlot offers one in the future.
const times = (chart, splits, _axis, _space, step) => splits.map((s) => (s > chart.scales.x.max ? null : (step < 60 ? timeOf : minuteOf)(new Date(s * 1000))));

class Tile {
  constructor(kind) {
    this.kind = kind;
    this.value = h('p', { class: 'value' }, none);
    this.note = h('p', { class: 'note' });
    this.chartBox = h('div', { class: 'chart', role: 'img', 'aria-label': kind.title });
    this.element = h('div', { class: 'tile' }, h('h3', null, kind.title), this.value, this.note, this.chartBox);
    this.pointed = null; // the place in the series that the pointer is at
    this.state = null;
  }

  // draw makes the chart once its room is known.
  draw(series, width) {
    const axis = {
      stroke: () => colour('muted'), font, gap: 4, ticks: { show: false },
      grid: { stroke: () => colour('line'), width: 1 },
    };
    const { kind } = this;
    this.chart = new uPlot({
      width, height, pxAlign: 1, legend: { show: false },
      padding: [8, 26, 0, 0], // to the right half a label's width
      cursor: { y: false, drag: { x: false, y: false }, sync: { key: 'kvca' }, points: { size: 6, width: 0 } },
      scales: { x: { range: () => series.span() }, y: { range: (_, low, high) => [0, kind.top ?? Math.max((high ?? 0) * 1.1, kind.floor)] } },
      axes: [
        { ...axis, size: 20, space: 64, values: times, grid: { show: false } },
        { ...axis, size: 52, space: 30, values: (_, splits) => splits.map(kind.show) },
      ],
      series: [{}, ...kind.lines.toReversed().map(([column, name]) => ({
        label: column, stroke: () => colour(name), width: 1.5, points: { show: false },
        fill: kind.lines.length === 1 ? () => colour(`${name}-wash`) : undefined,
      }))],
      hooks: { setCursor: [(u) => this.point(u.cursor.idx)] },
    }, this.data(series), this.chartBox);
  }

  data(series) {
    return [series.x, ...this.kind.lines.toReversed().map(([column]) => series[column])];
  }

  point(i) {
    this.pointed = i ?? null;
    if (this.state) this.say();
  }

  // say shows the figures of now, or of where the pointer is.
  say() {
    const { series } = this.state;
    if (this.pointed === null) {
      const [value, note] = this.kind.now(this.state);
      setText(this.value, value);
      setText(this.note, note);
      return;
    }
    const [first, ...rest] = this.kind.lines.map(([column]) => this.kind.show(series[column][this.pointed]));
    setText(this.value, first);
    setText(this.note, `at ${timeOf(new Date(series.x[this.pointed] * 1000))}${rest.map((r) => `; ${r}`).join('')}`);
  }

  update(state) {
    this.state = state;
    this.chart?.setData(this.data(state.series));
    if (this.pointed === null) setAttr(this.chartBox, 'aria-label', `${this.kind.title} over time; now ${this.kind.now(state).join(', ')}`);
    this.say();
  }
}

export class Tiles {
  constructor(series) {
    this.series = series;
    this.tiles = kinds.map((kind) => new Tile(kind));
    $('tiles').append(...this.tiles.map((tile) => tile.element));
    new ResizeObserver(() => this.fit()).observe($('tiles'));
    onTheme(() => this.tiles.forEach((tile) => tile.chart?.redraw(false, true)));
  }

  fit() {
    for (const tile of this.tiles) {
      const width = tile.chartBox.clientWidth;
      if (!width) continue;
      if (!tile.chart) tile.draw(this.series, width);
      else if (tile.chart.width !== width) tile.chart.setSize({ width, height });
    }
  }

  // total is that of `usage` in /cluster/status, so that the tiles agree with the tables.
  update(total) {
    const state = { series: this.series, total };
    this.tiles.forEach((tile) => tile.update(state));
  }
}
