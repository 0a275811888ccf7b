// One request in words: its stages, the cause of its cache miss, and its details.

import { factList, rawJSON, reasonTitle } from './decision.js';
import { show } from './dialog.js';
import { h } from './dom.js';
import { count, millis, plural, timeOf } from './format.js';
import { setStack, stack } from './parts.js';

/**
 * A request of /requests, with the members that are read in several places.
 * @typedef {{stage: string, ms: number}} Span
 * @typedef {{request_id: string, node: string, time: string, model: string, tenant?: string, backend: string, result: string, status: number,
 *   code?: string, stage?: string, isUnknown?: boolean, key?: string, duration_ms: number, first_token_ms?: number,
 *   backlog?: number, main_delay: string, timeline: Span[], prompt_tokens: ?number, cached_tokens: ?number,
 *   miss_cause?: string}} Request
 */

/** Each stage's title, and what a request does in it. */
export const stages = {
  gateway: ['Gateway', 'being uploaded and routed'],
  held: ['Held', 'queued in the gateway by session admission'],
  queue: ['Queue', 'queued in the gateway until an engine has capacity'],
  retry: ['Retry', 'on attempts that failed'],
  load: ['Model load', 'until the first output of an engine that had to load the model'],
  backlog: ['Backlog', 'waiting inside the engine'],
  prefill: ['Prefill', 'at the engine, until the first token'],
  decode: ['Decode', 'generating the response'],
  engine: ['Engine', 'at the engine, for a non-streaming response'],
};

/** Each cause of a cache miss: its title, and what became of the tokens. */
export const causes = {
  evicted: ['Evicted', 'had left the cache'],
  elsewhere: ['On another engine', 'were cached on another engine'],
  lost: ['Lost by an engine', 'were on an engine that restarted, was flushed or could not take the request'],
  changed: ['Changed prompt', 'followed a change in the tools or the system prompt'],
};

/** @param {string} stage */
export const stageTitle = (stage) => stages[stage]?.[0] ?? stage;

/** @param {string} cause */
export const causeTitle = (cause) => causes[cause]?.[0] ?? cause;

/**
 * @param {Span[]} timeline
 * @returns {import('./parts.js').Part[]}
 */
export const partsOf = (timeline) => timeline.map((span) => ({ key: span.stage, title: stageTitle(span.stage), value: span.ms }));

const breakAfterUnderscores = (text) => text.split(/(?<=_)/).flatMap((word) => [word, h('wbr')]);

/**
 * Adds what a status does not tell: the gateway's error code, or that an answer did not end well.
 * @param {Request} r
 */
export function statusOf(r) {
  if (r.isUnknown) return h('span', { class: 'warn' }, `unknown, was ${r.stage}`);
  if (r.stage) return h('span', null, r.stage);
  const text = [r.status, r.code || (r.result !== 'answered' && r.result)].filter(Boolean).join(' ');
  return h('span', { class: r.result !== 'answered' && (r.result === 'failed' ? 'bad' : 'warn') }, breakAfterUnderscores(text));
}

/** @param {Request} r */
function summary(r) {
  const main = r.timeline.find((span) => span.stage === r.main_delay);
  const took = `It ${r.stage ? `${r.isUnknown ? 'had' : 'has'} not ended after` : 'took'} ${millis(r.duration_ms)}${main ? `, and spent ${millis(main.ms)} ${stages[main.stage]?.[1] ?? `in ${main.stage}`}` : ''}.`;
  if (!r.miss_cause) return took;
  const tokens = plural((r.missed_tokens ?? 0) + (r.changed_tokens ?? 0), 'token');
  return `${took} ${tokens} were recomputed: most ${causes[r.miss_cause]?.[1] ?? r.miss_cause}.`;
}

/**
 * Draws each stage as a bar that begins where the one before has ended.
 * @param {Request} r
 */
function timeline(r) {
  let elapsed = 0;
  return h('ol', { class: 'timeline', 'aria-label': 'Timeline' }, partsOf(r.timeline).map((part) => {
    const bar = stack();
    setStack(bar, [part], r.duration_ms, elapsed);
    elapsed += part.value;
    return h('li', { class: part.key === r.main_delay ? 'main' : null }, h('span', null, part.title), bar, h('span', { class: 'num' }, millis(part.value)));
  }));
}

/** @param {{backend: string, status: number, failure?: string, duration_ms: number}} attempt */
function failure(attempt) {
  const how = [attempt.status && `status ${attempt.status}`, attempt.failure !== 'status' && attempt.failure].filter(Boolean).join(', ') || 'no response';
  return `${attempt.backend} after ${millis(attempt.duration_ms)}: ${how}`;
}

/**
 * Returns names and values, without those that the request lacks.
 * @param {Request} r
 */
function factsOf(r) {
  const noCount = r.stage ? 'not known yet' : r.attempts > 0 && 'not reported';
  const tokens = (n, isExact = !r.tokens_estimated) => (n === null ? noCount : `${isExact ? '' : 'about '}${count(n)}`);
  return [
    ['Time', timeOf(new Date(r.time))], ['Node', r.node], ['Status', statusOf(r).textContent], ['Endpoint', r.endpoint],
    ['Model', r.alias ? `${r.model || 'Unknown'}, requested as ${r.alias}` : r.model], ['Tenant', r.tenant], ['User', r.user], ['Key', r.key_note ? `${r.key} (${r.key_note})` : r.key],
    ['Backend', r.backend], ['Prompt computed by', r.prefill_backend], ['Routed by', r.reason && reasonTitle(r)],
    ['Attempts', count(r.attempts)], ...(r.failed_attempts ?? []).map((attempt, i) => [`Failed attempt ${i + 1}`, failure(attempt)]),
    ['Engine’s backlog', r.backlog && `${count(r.backlog)} waiting`], ['First token', r.first_token_ms && millis(r.first_token_ms)],
    ['Prompt tokens', tokens(r.prompt_tokens)], ['Of them cached', tokens(r.cached_tokens, true)], ['Output tokens', tokens(r.output_tokens)],
    ['Cache miss', r.miss_cause && causeTitle(r.miss_cause)], ['Trace', r.trace],
  ].filter(([, value]) => value);
}

/**
 * Opens the dialog with a request's details.
 * @param {Request} r
 * @returns {(later: Request) => void} a function that updates the details, and leaves the focus and the folded JSON as they are
 */
export function showRequest(r) {
  const details = h('div');
  const json = rawJSON(r);
  function update(now) {
    details.replaceChildren(h('p', { class: 'sentence' }, summary(now)), timeline(now), factList(factsOf(now)));
    json.lastChild.textContent = rawJSON(now).lastChild.textContent;
  }
  update(r);
  show(`Request ${r.request_id}`, details, json);
  return update;
}
