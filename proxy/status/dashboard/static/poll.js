// Asks again and again: one round at a time, slower while the node does not answer,
// not at all while the page is hidden.

import { Refused } from './api.js';

const every = 1000; // ms
const slowest = 15_000;
// The figures stop being live when a round takes this long. The request itself has a longer deadline.
const slowRoundMS = 3000;

// Poller calls round(signal, turn) and tells the state of things: live, waiting (for a slow response, or for the first after a pause),
// failing, locked (a token is asked for) or paused. Only a response ends the states failing and locked.
// turn counts the rounds since the figures were last out of date, so the round 0 must ask for everything.
export class Poller {
  constructor(round, tell) {
    this.round = round;
    this.tell = tell;
    this.state = 'loading';
    this.turn = 0;
    this.failures = 0;
    this.since = null; // when the node was first missed
    this.good = null; // when it last answered
    this.timer = 0;
    this.abort = null;
    // For tests: ?speed=20 lets a minute pass in three seconds.
    this.speed = Math.min(Math.max(Number(new URLSearchParams(location.search).get('speed')) || 1, 1), 100);
    document.addEventListener('visibilitychange', () => (document.hidden ? this.pause() : this.now()));
  }

  enter(state, details) {
    this.state = state;
    this.tell({ state, good: this.good, ...details });
  }

  // markOutdated enters the state waiting or paused, unless something worse is known.
  markOutdated(state) {
    if (this.state !== 'failing' && this.state !== 'locked') this.enter(state);
  }

  cancel() {
    clearTimeout(this.timer);
    this.abort?.abort();
    this.abort = null;
    this.turn = 0;
  }

  pause() {
    this.cancel();
    this.markOutdated('paused');
  }

  // lock stops asking until there is a token.
  lock() {
    this.cancel();
    this.good = null;
    this.enter('locked');
  }

  // restart asks as if the node had never responded.
  restart() {
    this.good = null;
    this.enter('waiting');
    this.now();
  }

  // now asks for everything at once, whatever was planned.
  now() {
    this.cancel();
    if (this.state === 'paused') this.enter('waiting');
    this.ask();
  }

  async ask() {
    const abort = new AbortController();
    this.abort = abort;
    this.timer = setTimeout(() => this.markOutdated('waiting'), slowRoundMS);
    try {
      await this.round(abort.signal, this.turn);
      if (this.abort !== abort) return; // another round has begun, or none is wanted
      this.turn++;
      this.failures = 0;
      this.since = null;
      this.good = new Date();
      this.enter('live');
      this.plan(every / this.speed);
    } catch (fault) {
      if (this.abort !== abort) return;
      this.cancel(); // what else the round had under way
      if (fault instanceof Refused && (fault.status === 401 || fault.status === 403)) {
        this.lock();
        return;
      }
      this.failed(fault);
    }
  }

  failed(fault) {
    this.since ??= new Date();
    this.failures++;
    const wait = Math.min(every * 2 ** (this.failures - 1), slowest) * (0.8 + 0.4 * Math.random()) / this.speed;
    this.enter('failing', { since: this.since, tries: this.failures, next: new Date(Date.now() + wait), why: fault });
    this.plan(wait);
  }

  plan(wait) {
    clearTimeout(this.timer);
    this.timer = setTimeout(() => this.ask(), wait);
  }
}
