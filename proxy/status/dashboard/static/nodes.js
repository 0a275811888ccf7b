// The nodes of the cluster, as this one sees them.

import { $, h, keyed, setAttr, setText, table, whole } from './dom.js';
import { count, plural } from './format.js';

/**
 * An element of `members` in /cluster/status.
 * @typedef {{name: string, address: string, state: string, ready: boolean, version: string, link: string, dirty: boolean, differs: string}} Member
 */

/** @type {{title: string, minor?: boolean, text: (member: Member) => string}[]} */
const columns = [
  { title: 'State', text: (m) => m.state + (m.ready ? '' : ', not ready') },
  { title: 'Link', text: (m) => m.link + (m.dirty ? ', repairing' : '') },
  { title: 'Version', minor: true, text: (m) => m.version },
  { title: 'Address', minor: true, text: (m) => m.address },
  { title: 'Differs in', text: (m) => m.differs },
];

export class Nodes {
  constructor() {
    this.table = table('Nodes of the cluster as this one sees them', [{ title: 'Node' }, ...columns]);
    $('members').append(this.table.element);
  }

  /** @param {{members: Member[]}} status */
  update({ members }) {
    const alive = members.filter((m) => m.state === 'alive').length;
    setText($('cluster-note'), `${count(alive)} of ${plural(members.length, 'node')} alive`);
    keyed(this.table.body, members, (m) => m.name,
      (m) => h('tr', null, h('th', { scope: 'row', class: whole(m.name) }, m.name), columns.map((c) => h('td', { class: c.minor && 'minor' }))),
      (row, m) => {
        setAttr(row, 'class', m.state === 'dead' || m.state === 'suspect' ? 'bad' : null);
        columns.forEach((c, i) => setText(row.cells[i + 1], c.text(m) ?? ''));
      });
  }
}
