// Ten minutes of seconds, in arrays of fixed length that are shifted in place.

export const WINDOW = 600;
const smooth = 10; // seconds that a share or a mean is of: of one second it jumps

const columns = ['requests', 'errors', 'refused', 'prompt', 'cached', 'minuteShare', 'p50', 'p90', 'inFlight', 'queued', 'running', 'missing'];
const smoothed = ['errors', 'refused'];

export class Series {
  constructor() {
    this.newest = 0;
    this.x = new Array(WINDOW).fill(0);
    for (const c of columns) this[c] = new Array(WINDOW).fill(null);
    this.share = new Array(WINDOW).fill(null);
    for (const c of smoothed) this[`${c}Smooth`] = new Array(WINDOW).fill(null);
  }

  // take adds an answer of /live. minuteShare is the hit rate in status, which is drawn where no answer counts cached tokens.
  take(answer, minuteShare) {
    const elapsed = Math.min(Math.max(answer.now - this.newest, 1), smooth);
    this.moveTo(answer.now);
    this.minuteShare.fill(minuteShare, WINDOW - elapsed);
    for (const s of answer.seconds) {
      const i = WINDOW - 1 - (answer.now - s.second);
      if (i < 0 || i >= WINDOW) continue;
      this.put(i, s, s.second === answer.now);
      this.missing[i] = answer.missing_nodes ?? null;
    }
    this.shares();
    for (const c of smoothed) mean(this[c], this[`${c}Smooth`]);
  }

  // missingNodes lists the nodes that any of the seconds lacks, with repetitions. A gap stays until its seconds are asked for again.
  missingNodes() {
    return this.missing.flatMap((nodes) => nodes ?? []);
  }

  moveTo(now) {
    const by = now - this.newest;
    if (by === 0) return;
    const all = by < 0 || by >= WINDOW; // the node's clock was set back, or nothing is left
    for (const c of columns) {
      if (!all) this[c].copyWithin(0, by);
      this[c].fill(null, all ? 0 : WINDOW - by);
    }
    for (let i = 0; i < WINDOW; i++) this.x[i] = now - WINDOW + 1 + i;
    this.newest = now;
  }

  // Of the second under way only the levels are known.
  put(i, s, underWay) {
    this.inFlight[i] = s.in_flight;
    this.queued[i] = s.queued;
    this.running[i] = Math.max(s.in_flight - s.queued, 0);
    if (underWay) return;
    this.requests[i] = s.requests;
    this.errors[i] = s.errors;
    this.refused[i] = s.refused;
    this.prompt[i] = s.prompt_tokens;
    this.cached[i] = s.cached_tokens;
    this.p50[i] = s.ttft_10s_p50_ms ?? null;
    this.p90[i] = s.ttft_10s_p90_ms ?? null;
  }

  shares() {
    let prompt = 0;
    let cached = 0;
    for (let i = 0; i < WINDOW; i++) {
      prompt += this.prompt[i] ?? 0;
      cached += this.cached[i] ?? 0;
      if (i >= smooth) {
        prompt -= this.prompt[i - smooth] ?? 0;
        cached -= this.cached[i - smooth] ?? 0;
      }
      this.share[i] = prompt > 0 ? cached / prompt : this.minuteShare[i];
    }
  }

  // span is the first and the last second to draw: those with data, and at least ten.
  span() {
    const first = this.x[this.inFlight.findIndex((v) => v !== null)] ?? this.newest;
    return [Math.min(first, this.newest - 10), this.newest];
  }

  // sum adds a column up over the last whole seconds that are known, over says how
  // many those are.
  sum(column, seconds) {
    let sum = 0;
    let over = 0;
    for (let i = WINDOW - 1 - seconds; i < WINDOW - 1; i++) {
      if (this[column][i] === null) continue;
      sum += this[column][i];
      over++;
    }
    return { sum, over };
  }

  rate(column, seconds) {
    const { sum, over } = this.sum(column, seconds);
    return over ? sum / over : NaN;
  }
}

// mean writes the means of the last few known values; null stays null.
function mean(from, to) {
  let sum = 0;
  let known = 0;
  for (let i = 0; i < WINDOW; i++) {
    if (from[i] !== null) {
      sum += from[i];
      known++;
    }
    if (i >= smooth && from[i - smooth] !== null) {
      sum -= from[i - smooth];
      known--;
    }
    to[i] = from[i] === null ? null : sum / known;
  }
}
