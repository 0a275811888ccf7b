// The rows of a long table that changes while somebody reads it: their order, when they stay in place, and how the keyboard moves through them.

import { $, classOf, h, setAttr, setHidden, setText } from './dom.js';

const compare = (a, b) => (typeof a === 'string' ? a.localeCompare(b, 'en', { numeric: true }) : a - b);

/**
 * The heads of a table's columns, as buttons that sort its rows. A column's value is lowest for the row that comes first.
 * @typedef {{title: string, num?: boolean, lowIsBad?: boolean, value: (row: any) => string | number}} Column
 */
export class Sorting {
  /**
   * @param {Column[]} columns
   * @param {?Column} column is sorted by at first. Without one, rows keep their order until a button is pressed.
   * @param {() => void} changed
   */
  constructor(columns, column, changed) {
    this.columns = columns;
    this.heads = columns.map((c) => h('th', { scope: 'col', class: classOf(c) }, h('button', {
      type: 'button', class: 'sort', on: { click: () => { this.choose(c, this.column === c && !this.isReversed); changed(); } },
    }, c.title)));
    this.choose(column, false);
  }

  choose(column, isReversed) {
    this.column = column;
    this.isReversed = isReversed;
    const startsHigh = Boolean(column?.num) && !column.lowIsBad;
    const order = isReversed === startsHigh ? 'ascending' : 'descending';
    this.columns.forEach((c, i) => setAttr(this.heads[i], 'aria-sort', c === column ? order : null));
  }

  /** Returns the rows in the chosen order. The first column decides between equal ones. */
  sorted(rows) {
    const by = (column, a, b) => compare(column.value(a), column.value(b));
    return this.column ? rows.toSorted((a, b) => (this.isReversed ? -1 : 1) * (by(this.column, a, b) || by(this.columns[0], a, b))) : rows;
  }
}

/** Decides whether a table's rows must stay in place, and tells the reader for as long as they do. */
export class RowPause {
  /**
   * @param {HTMLElement} body the table's body
   * @param {string} what is paused, as the subject of a sentence
   */
  constructor(body, what) {
    this.body = body;
    this.what = what;
    this.notice = h('p', { hidden: true });
    body.closest('section').append(h('div', { class: 'paused', role: 'status' }, this.notice));
  }

  /** Returns why the rows must stay, or ''. A click also leaves the focus in a row, but that focus is not visible and does not count. */
  reason() {
    if ($('dialog').open) return 'while a dialog is open';
    return this.body.querySelector(':focus-visible') ? 'while a row has the focus. The arrow keys move between rows' : '';
  }

  /** @param {string} reason why the rows have stayed at the last update, or '' if they have not */
  show(reason) {
    setHidden(this.notice, !reason);
    setText(this.notice, reason && `${this.what} is paused ${reason}.`);
  }
}

/**
 * Lets Tab visit only one row of a table, so that what follows the table is near. The arrow keys move to the other rows.
 * @param {HTMLTableSectionElement} body
 */
export function addArrowKeys(body) {
  const buttonsOf = (row) => [...row.querySelectorAll('button')];
  let current = null;
  function setTabStops() {
    if (!current?.isConnected) current = null;
    for (const row of body.rows) {
      for (const button of buttonsOf(row)) setAttr(button, 'tabindex', row === (current ?? body.rows[0]) ? null : -1);
    }
  }
  new MutationObserver(setTabStops).observe(body, { childList: true });
  body.addEventListener('focusin', (event) => {
    current = event.target.closest('tr');
    setTabStops();
  });
  body.addEventListener('keydown', (event) => {
    const row = event.target.closest('tr');
    const next = { ArrowUp: row.previousElementSibling, ArrowDown: row.nextElementSibling }[event.key];
    if (!next) return;
    event.preventDefault();
    buttonsOf(next)[buttonsOf(row).indexOf(event.target)].focus();
  });
}
