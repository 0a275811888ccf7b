// Links that a browser can't follow by itself: into parts of the page that are not shown yet, and to paths that need the token.

import { askForText, token } from './api.js';
import { show } from './dialog.js';
import { $, h } from './dom.js';
import { count } from './format.js';

// The dialog shows at most so many characters of a response. The metrics of a large fleet have millions.
const shownCharacters = 200_000;

/** Returns the element that a hash such as #explain names, and opens the fold that contains it, which not every browser does. */
function reveal(hash) {
  const target = $(hash.slice(1));
  if (target?.closest('#internals')) $('internals').open = true;
  return target;
}

/** Scrolls to the section in the page's address. The browser can't do that, since the sections are hidden until the node has responded. */
export function scrollToLinkedSection() {
  reveal(location.hash)?.scrollIntoView({ behavior: 'instant' });
}

/** Shows a path's response in the dialog. A link can't carry the token, which goes into a header. */
async function showResponse(path) {
  const text = h('pre', { tabindex: 0, role: 'region', 'aria-label': 'Response' }, 'Asking…');
  show(path, h('div', { class: 'raw' }, h('p', null, 'A script must send the token:'),
    h('pre', { tabindex: 0, role: 'region', 'aria-label': 'Command' }, `curl -H "Authorization: Bearer $TOKEN" ${location.origin}${path}`), text));
  try {
    const body = await askForText(path);
    const rest = body.length - shownCharacters;
    text.textContent = rest > 0 ? `${body.slice(0, shownCharacters)}\n… and ${count(rest)} more characters` : body;
  } catch (fault) {
    text.textContent = `The request failed: ${fault.message}`;
  }
}

export function handleLinks() {
  document.addEventListener('click', (event) => {
    const link = event.target.closest('a');
    const address = link?.getAttribute('href') ?? '';
    if (address.startsWith('#')) {
      reveal(address);
    } else if (link?.closest('footer') && token()) {
      event.preventDefault();
      showResponse(address);
    }
  });
  addEventListener('hashchange', () => reveal(location.hash));
}
