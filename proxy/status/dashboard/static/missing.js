// The warning beside a total from which nodes are missing.

import { $, setHidden, setText } from './dom.js';
import { names } from './format.js';

/**
 * Names the missing nodes in an element, or hides it if there are none.
 * @param {string} id
 * @param {...(string[] | undefined)} lists the missing nodes of each source of the figures
 */
export function showMissing(id, ...lists) {
  const nodes = [...new Set(lists.flatMap((list) => list ?? []))].sort();
  setHidden($(id), !nodes.length);
  setText($(id), nodes.length ? `Requests of ${names(nodes)} are missing (stopped, restarted or not responding).` : '');
}
