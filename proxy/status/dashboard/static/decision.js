// A decision as sentences and tables: for explanations and requests.

import { bar, classOf, facts, h, setBar, setHidden, table, whole } from './dom.js';
import { bytes, count, plural } from './format.js';

const reasons = {
  hit: ['Longest prefix', 'has the longest known prefix of the prompt'],
  load_override: ['Less loaded', 'was cheaper than a backend that has more of the prompt cached but is busier'],
  miss: ['Nothing cached', 'was the cheapest: no eligible backend is known to hold any of the prompt'],
  no_chain: ['Not matched', 'was the cheapest: the body was not read, or has nothing to match'],
  pinned: ['Continues', 'stores the response that the request continues'],
  last_resort: ['Last resort', 'was tried anyway: no backend was eligible'],
  policy: ['By policy', 'came next: the policy does not look at prompts'],
};

// A hit need not match a whole block: the router also knows where a conversation's last turn went.
const shortHit = ['Same beginning', 'is known to have the beginning of the prompt cached, but less than a block of it'];
const wordsOf = (d) => (d.reason === 'hit' && !d.matched_blocks ? shortHit : reasons[d.reason]);

// d is a decision, or a request. An engine that had nothing cached has proved a hit wrong.
export const reasonTitle = (d) => (d.reason === 'hit' && d.cached_tokens === 0 ? 'An expected hit' : wordsOf(d)?.[0] ?? d.reason);

export function sentence(d) {
  const what = `${d.backend || 'No backend'} ${wordsOf(d)?.[1] ?? d.reason}`;
  if (d.reason === 'miss') return `${what}, which ${d.chain_blocks ? `has ${plural(d.chain_blocks, 'block')}` : 'is shorter than a block'}.`;
  return `${what}.${d.chain_blocks && wordsOf(d) !== shortHit ? ` It is known to hold ${count(d.matched_blocks)} of ${plural(d.chain_blocks, 'block')}.` : ''}`;
}

const unitOf = (d) => (d.block_unit === 'tokens' ? 'the engine’s blocks' : 'blocks of text');

const indexWords = { whole: 'asked for the whole prompt', beginning: 'only the beginning was known in time', fallback: 'not asked' };

export function factsOf(d) {
  const list = [
    ['Backend', d.backend], ['Reason', reasonTitle(d)],
    ['Matched', d.chain_blocks ? `${count(d.matched_blocks)} of ${count(d.chain_blocks)} ${unitOf(d)}` : 'no whole block'],
    ['To compute', plural(d.novel_blocks, 'block')],
    ['Policy', d.policy], ['Phase', d.phase],
    ['Owner', d.owner || 'this node'],
  ];
  if (d.prefill) list.splice(1, 0, ['Prompt computed by', d.prefill]);
  if (d.session) list.push(['Session', d.session]);
  if (d.prefix_change) list.push(['Prefix', `differs from the last turn at ${d.prefix_change}`]);
  if (d.degraded) list.push(['Degraded', 'decided without the owner']);
  if (d.index) list.push(['KV index', indexWords[d.index] + (d.fallback ? `: ${d.fallback}` : '')]);
  if (d.predicted_cached_tokens) list.push(['Predicted cached', plural(d.predicted_cached_tokens, 'token')]);
  return list;
}

export function factList(pairs) {
  const list = h('dl', { class: 'facts' });
  facts(list, pairs);
  return list;
}

// shareBar is a number with a bar beside it.
function shareBar(share, text, kind) {
  const drawn = bar(kind);
  setBar(drawn, share);
  return h('span', { class: 'with-bar' }, h('span', null, text), drawn);
}

const columns = [
  { title: 'Backend' }, { title: 'Verdict' }, { title: 'Matched', num: true }, { title: 'Known from', minor: true },
  { title: 'Load', num: true, minor: true }, { title: 'Cost', num: true },
];
const page = 50;

// The terms of a cost: the member, its column's title, and what it stands for.
const costTerms = [
  ['queue', 'Queue', 'the wait behind other requests'],
  ['prefill', 'Prefill', 'computing the uncached part of the prompt'],
  ['decode', 'Decode', 'responses that slow each other down'],
  ['session', 'Session', 'the effect on later turns'],
  ['loading', 'Loading', 'a model or adapter that is not in memory'],
  ['zone', 'Zone', 'a backend in another zone'],
];
const termColumn = { num: true, minor: true, class: 'term' };

const signedBytes = (n) => (n < 0 ? `−${bytes(-n)}` : bytes(n));

function costNote(terms) {
  const unit = 'Load and cost are in bytes of prompt text, which stand for the time to compute them. The lowest cost wins.';
  return terms.length ? `${unit} It is the sum of: ${terms.map(([, title, what]) => `${title}, ${what}`).join('; ')}.` : unit;
}

const rank = (c, chosen) => (c.backend === chosen ? 0 : c.eligible ? 1 : 2);

function candidateRow(c, d, dearest, terms) {
  const cells = [
    [c.eligible ? c.why : `not eligible: ${c.why}${c.reason ? ` (${c.reason})` : ''}`], [shareBar(d.chain_blocks ? c.matched_blocks / d.chain_blocks : 0, count(c.matched_blocks))],
    [c.index === 'map' ? 'block map' : c.index], [bytes(c.load)],
    [c.eligible || c.backend === d.backend ? shareBar(dearest ? c.cost / dearest : 0, bytes(c.cost), 'cost') : ''],
  ];
  return h('tr', { class: c.backend === d.backend ? 'chosen' : c.eligible ? null : 'out' },
    h('th', { scope: 'row', class: whole(c.backend) }, c.backend), cells.map((content, i) => h('td', { class: classOf(columns[i + 1]) }, content)),
    terms.map(([name]) => h('td', { class: classOf(termColumn) }, c.terms?.[name] ? signedBytes(c.terms[name]) : '')));
}

// candidateTable lists candidates by cost, a page at a time.
export function candidateTable(d) {
  const list = [...d.candidates].sort((a, b) => rank(a, d.backend) - rank(b, d.backend) || a.cost - b.cost || a.backend.localeCompare(b.backend));
  const dearest = Math.max(...list.map((c) => c.cost), 0);
  const terms = costTerms.filter(([name]) => list.some((c) => c.terms?.[name]));
  const { element, body } = table('Candidates, the chosen one first, then by cost', [...columns, ...terms.map(([, title]) => ({ ...termColumn, title }))]);
  let shown = 0;
  const more = h('button', { type: 'button', on: { click: grow } });
  function grow() {
    body.append(...list.slice(shown, shown + page).map((c) => candidateRow(c, d, dearest, terms)));
    shown = Math.min(shown + page, list.length);
    setHidden(more, shown >= list.length);
    more.textContent = `Show ${count(Math.min(page, list.length - shown))} more of ${count(list.length)}`;
  }
  grow();
  return h('div', null,
    h('div', { class: 'scroll', role: 'region', 'aria-label': 'Candidates', tabindex: 0 }, element), more,
    h('p', { class: 'note' }, costNote(terms)));
}

export function rawJSON(value) {
  return h('details', { class: 'raw' }, h('summary', null, 'JSON'),
    h('pre', { tabindex: 0, role: 'region', 'aria-label': 'JSON' }, JSON.stringify(value, null, 2)));
}
