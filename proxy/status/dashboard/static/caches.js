// For each model: what the caches save, where the other prompt tokens go, and where the requests' time goes.

import { askForRequests, askIfThere } from './api.js';
import { $, h, keyed, setAttr, setHidden, setProse, setText } from './dom.js';
import { millis, names, none, plural, share, short, timeOf } from './format.js';
import { ShareHistory } from './history.js';
import { showMissing } from './missing.js';
import { setLegend, setStack, stack, sumOf, swatch } from './parts.js';
import { causeTitle, partsOf } from './request.js';

/**
 * Account is a model of /cache, or one step of its series. Delays are a model's sums in /requests.
 * @typedef {import('./parts.js').Part} Part
 * @typedef {{prompt_tokens: number, cached_tokens: ?number, new_tokens: ?number, changed_tokens: ?number, unreported_tokens: number,
 *   missed_tokens: ?{evicted: number, elsewhere: number, lost: number}, follow_ups: number, follow_ups_kept: number}} Account
 * @typedef {Account & {model: string, text: string, remedies: {cause: string, text: string}[], series: (Account & {at_ms: number})[]}} ModelAccount
 * @typedef {{model: string, requests: number, timeline: import('./request.js').Span[]}} Delays
 * @typedef {{key: string, title: string, text: string, filter: string}} Remedy
 * @typedef {{id: string, models?: string[], capacity?: {loaded_models?: {value: ?string[]}}}} Backend
 */

// The panel starts with so many models, and with up to twice as many if they have a remedy.
const shown = 3;
// A stage gets its remedy if it takes this share of the requests' time, and this long in the mean.
const largeShare = 0.1;
const largeMeanMS = 200;

const stageRemedies = {
  held: 'Session admission queues agents because their sessions outgrow the caches. Add engines, or turn on CPU offloading.',
  queue: 'Requests wait in the gateway because the engines are full. Add engines. If they have spare capacity, raise --max-active or the backends’ slots.',
  backlog: 'Requests wait inside the engines, which are full. Add engines. With --max-active auto they wait in KVCA, where priorities count.',
  load: 'Requests wait while an engine loads this model. Keep the model in memory, or give it an engine of its own.',
  retry: 'Requests lose time on attempts that fail. Look for the backends with errors.',
};

/**
 * Divides prompt tokens, from the bottom of the picture to its top.
 * @param {Account} a
 * @returns {Part[]}
 */
function tokenParts(a) {
  const changed = a.changed_tokens ?? 0;
  return [
    { key: 'cached', title: 'Cached', value: a.cached_tokens ?? 0 },
    ...['evicted', 'elsewhere', 'lost'].map((key) => ({ key, title: causeTitle(key), value: a.missed_tokens?.[key] ?? 0 })),
    { key: 'changed', title: causeTitle('changed'), value: changed },
    { key: 'new', title: 'New', value: (a.new_tokens ?? 0) - changed },
  ];
}

/**
 * Divides follow-ups, for engines that report no cached tokens.
 * @param {Account} a
 * @returns {Part[]}
 */
const followUpParts = (a) => [
  { key: 'cached', title: 'Kept', value: a.follow_ups_kept },
  { key: 'elsewhere', title: 'Moved', value: a.follow_ups - a.follow_ups_kept },
];

/**
 * Returns the large figure, what it is a share of, and a line below it.
 * @param {Account | undefined} a
 */
function headline(a) {
  if (!a) return [none, '', 'No request with a prompt that can be cached.'];
  if (a.cached_tokens === null) return [share(a.follow_ups_kept / a.follow_ups), 'of follow-ups kept', 'on their engine, which reports no cached tokens.'];
  const unreported = a.unreported_tokens ? ` ${short(a.unreported_tokens)} tokens had no report.` : '';
  const allows = a.new_tokens < a.prompt_tokens ? `The traffic allows ${share(1 - a.new_tokens / a.prompt_tokens)}.` : 'No prompt has shared a prefix with an earlier one.';
  return [share(a.cached_tokens / a.prompt_tokens), 'of prompt tokens cached', allows + unreported];
}

/**
 * Says which backends have a model in memory. It returns '' unless some of them tell.
 * @param {string} model
 * @param {Backend[]} backends
 */
function whereLoaded(model, backends) {
  const telling = backends.filter((b) => b.capacity?.loaded_models && b.models?.includes(model));
  const loaded = telling.filter((b) => b.capacity.loaded_models.value?.includes(model)).map((b) => b.id);
  if (!telling.length) return '';
  return loaded.length ? `Loaded on ${names(loaded, 3)}` : 'Not loaded';
}

/**
 * @param {ModelAccount | undefined} account
 * @returns {Remedy[]}
 */
const missRemedies = (account) => (account?.remedies ?? []).map(({ cause, text }) => {
  const tokens = tokenParts(account).find((part) => part.key === cause)?.value;
  return { key: cause, title: `${causeTitle(cause)}: ${share(tokens / account.prompt_tokens)} of tokens.`, text, filter: `miss_cause=${cause}` };
});

/**
 * @param {Delays | undefined} delays
 * @returns {Part[]}
 */
const meanTimes = (delays) => partsOf(delays?.timeline ?? []).map((part) => ({ ...part, value: part.value / delays.requests }));

/**
 * @param {Part[]} times the mean time of each stage
 * @returns {Remedy[]}
 */
const delayRemedies = (times) => times
  .filter(({ key, value }) => stageRemedies[key] && value >= Math.max(largeShare * sumOf(times), largeMeanMS))
  .map(({ key, title, value }) => ({ key, title: `${title}: ${share(value / sumOf(times))} of the time.`, text: stageRemedies[key], filter: `main_delay=${key}` }));

/** @param {{account?: ModelAccount, delays?: Delays}} model */
const hasRemedy = ({ account, delays }) => Boolean(account?.remedies.length || delayRemedies(meanTimes(delays)).length);

/** One model's figures, picture and remedies. */
class ModelCard {
  /**
   * @param {string} model
   * @param {(text: string, filter: string) => void} findRequests
   */
  constructor(model, findRequests) {
    this.findRequests = (filter) => findRequests(model, filter);
    this.loaded = h('p', { class: 'note' });
    this.headline = [h('b'), h('span'), h('p', { class: 'note' })];
    this.history = new ShareHistory(() => this.showLegend());
    this.legendTitle = h('p', { class: 'caption' });
    this.legend = h('ul', { class: 'parts' });
    this.picture = h('div', { class: 'picture' }, this.history.element, h('div', null, this.legendTitle, this.legend));
    this.timeTitle = h('p', { class: 'caption' });
    this.timeBar = stack();
    this.timeLegend = h('ul', { class: 'parts' });
    this.time = h('div', { class: 'time' }, this.timeTitle, this.timeBar, this.timeLegend);
    this.remedies = h('ul', { class: 'remedies' });
    const [figure, unit, note] = this.headline;
    this.element = h('div', { class: 'model' },
      h('div', null, h('h3', null, model), this.loaded, h('p', { class: 'figure' }, figure, ' ', unit), note), this.picture, this.time, this.remedies);
  }

  /** @param {{account?: ModelAccount, delays?: Delays, loaded: string}} model */
  update({ account, delays, loaded }) {
    this.account = account;
    setText(this.loaded, loaded);
    headline(account).forEach((text, i) => setText(this.headline[i], text));
    setHidden(this.picture, !account);
    if (account) {
      this.partsOf = account.cached_tokens === null ? followUpParts : tokenParts;
      this.history.update(account.series.map((step) => ({ atMS: step.at_ms, parts: this.partsOf(step) })), account.text);
      this.showLegend();
    }
    const times = meanTimes(delays);
    this.showTimes(times);
    this.showRemedies([...missRemedies(account), ...delayRemedies(times)]);
  }

  /** Lists the parts of the whole period, or of the step under the pointer. They stand in the order of the picture. */
  showLegend() {
    const step = this.history.pointed();
    const parts = step?.parts ?? this.partsOf(this.account);
    const what = this.partsOf === tokenParts ? 'Prompt tokens' : 'Follow-ups';
    setText(this.legendTitle, step ? `${what} at ${timeOf(new Date(step.atMS))}` : what);
    setLegend(this.legend, parts.map((part) => ({ ...part, texts: [short(part.value), share(part.value / sumOf(parts))] })).reverse());
  }

  /** @param {Part[]} times */
  showTimes(times) {
    setHidden(this.time, !times.length);
    setText(this.timeTitle, `Mean request: ${millis(sumOf(times))}`);
    setStack(this.timeBar, times);
    setLegend(this.timeLegend, times.map((part) => ({ ...part, texts: [millis(part.value)] })));
  }

  /** @param {Remedy[]} remedies */
  showRemedies(remedies) {
    setHidden(this.remedies, !remedies.length);
    keyed(this.remedies, remedies, (remedy) => remedy.key,
      (remedy) => h('li', null, swatch(remedy.key), h('p', null, h('strong'), ' ', h('span'), ' ',
        h('a', { href: '#requests', on: { click: () => this.findRequests(remedy.filter) } }, 'Show the requests'))),
      (row, remedy) => [remedy.title, remedy.text].forEach((text, i) => setProse(row.lastElementChild.children[i], text)));
  }
}

export class Caches {
  /** @param {(text: string, filter: string) => void} findRequests */
  constructor(findRequests) {
    this.findRequests = findRequests;
    this.cache = null;
    this.delays = [];
    this.delaysLack = [];
    this.backends = [];
    this.all = false;
    $('more-models').addEventListener('click', () => {
      this.all = !this.all;
      setAttr($('more-models'), 'aria-expanded', String(this.all));
      this.render();
    });
  }

  /** @param {AbortSignal} signal */
  async refresh(signal) {
    const [cache, list] = await Promise.all([askIfThere('/cache', { signal }), askForRequests('/requests?limit=1', { signal })]);
    this.cache = cache;
    this.delays = list?.delays ?? [];
    this.delaysLack = list?.missing_nodes ?? [];
    this.render();
  }

  /** @param {{backends: Backend[]}} status */
  update({ backends }) {
    const isFirst = !this.backends.length;
    this.backends = backends;
    if (isFirst) this.render();
  }

  /** Lists the models with a remedy first, so that the first screen hides no fault. Then come those with most prompt tokens. */
  models() {
    const byName = new Map(this.cache.models.map((account) => [account.model, { name: account.model, account }]));
    for (const delays of this.delays) byName.set(delays.model, { name: delays.model, ...byName.get(delays.model), delays });
    return [...byName.values()].filter((m) => m.account || hasRemedy(m)).sort((a, b) => hasRemedy(b) - hasRemedy(a));
  }

  render() {
    setHidden($('caches'), !this.cache);
    if (!this.cache) return;
    const { saved_tokens: saved, window_s: windowS, covered_s: coveredS } = this.cache;
    const lacks = [...this.cache.lacks ?? [], ...this.delaysLack];
    const models = this.models();
    const first = Math.min(Math.max(models.filter(hasRemedy).length, shown), 2 * shown);
    // By name, the cards stay where they are.
    const list = (this.all ? models : models.slice(0, first)).toSorted((a, b) => a.name.localeCompare(b.name, 'en', { numeric: true }));
    keyed($('model-cards'), list, (m) => m.name, (m) => {
      const card = new ModelCard(m.name, this.findRequests);
      return Object.assign(card.element, { card });
    }, ({ card }, m) => card.update({ ...m, loaded: whereLoaded(m.name, this.backends) }));
    const covers = `The last ${plural(Math.round(windowS / 60), 'minute')}${lacks.length ? '' : ' on all nodes'}.`;
    const young = coveredS < windowS ? ' KVCA started within that time, and counts prompts from before its start as new.' : '';
    setText($('caches-note'), models.length ? covers + young : `${covers} No prompt was served.`);
    showMissing('caches-lack', lacks);
    setHidden($('saved'), !saved);
    setText($('saved').firstElementChild, `${short(saved)} tokens`);
    setHidden($('more-models'), models.length <= first);
    setText($('more-models'), this.all ? 'Show fewer models' : `Show all ${plural(models.length, 'model')}`);
  }
}
