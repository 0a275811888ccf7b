// The rows of a long table that changes while somebody reads it: when they stay in place, and how the keyboard moves through them.

import { $, h, setAttr, setHidden, setText } from './dom.js';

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
