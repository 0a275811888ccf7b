// The one dialog of the page. The browser keeps the focus inside and gives it back.

import { $, focusSection, setText } from './dom.js';

const dialog = $('dialog');
let opener = null; // the element that had the focus, and its section

$('dialog-close').addEventListener('click', () => dialog.close());
// The event comes late: by then the dialog may show something else.
dialog.addEventListener('close', () => {
  if (dialog.open) return;
  $('dialog-body').replaceChildren();
  if (opener.section && !opener.element.isConnected) focusSection(opener.section);
});
// A click beside it closes it.
dialog.addEventListener('click', (event) => event.target === dialog && dialog.close());

export function show(title, ...content) {
  open('', title, content);
}

// question is a small one.
export function question(title, ...content) {
  open('small', title, content);
}

function open(kind, title, content) {
  dialog.className = kind;
  setText($('dialog-title'), title);
  $('dialog-body').replaceChildren(...content);
  if (!dialog.open) {
    opener = { element: document.activeElement, section: document.activeElement.closest('section') };
    dialog.showModal();
  }
  $('dialog-title').focus();
}

export const close = () => dialog.close();

// closeDetails leaves a question open, which may have a fault to tell.
export const closeDetails = () => dialog.className || close();
