// The page: asks the node once a second and shows what it says.

import { ask, askIfThere, setToken, token } from './api.js';
import { showAttention, showDown } from './attention.js';
import { Backends } from './backends.js';
import { Caches } from './caches.js';
import { closeDetails } from './dialog.js';
import { Discovery } from './discovery.js';
import { $, fitTables, setAttr, setHidden, setText } from './dom.js';
import { Explain } from './explain.js';
import { showFindings } from './findings.js';
import { timeOf } from './format.js';
import { Groups } from './groups.js';
import { Limits } from './limits.js';
import { handleLinks, scrollToLinkedSection } from './links.js';
import { ClusterMap } from './map.js';
import { showMissing } from './missing.js';
import { Nodes } from './nodes.js';
import { Poller } from './poll.js';
import { Requests } from './requests.js';
import { Series } from './series.js';
import { nextTheme, onTheme, theme } from './theme.js';
import { Tiles } from './tiles.js';
import { Usage } from './usage.js';

const series = new Series();
const tiles = new Tiles(series);
const usage = new Usage();
const nodes = new Nodes();
const requests = new Requests();
const caches = new Caches((text, filter) => requests.find(text, filter));
const discovery = new Discovery();
const explain = new Explain();
const limits = new Limits();
const backends = new Backends((locked) => (locked ? poller.lock() : poller.now()));
const groups = new Groups((words) => backends.find(words));
const map = new ClusterMap((owner) => backends.find(`owner:${owner}`));

let status = null;

// A status of a thousand backends or tenants is half a megabyte: it can be three seconds old.
const large = 300;
const statusIsDue = (turn) => !status || status.backends.length + status.usage.tenants.length < large || turn % 3 === 0;

// Seconds that are asked for again, in case a peer's answer was late.
const overlap = 3;

// While the charts lack a node, all their seconds are asked for again twice a minute. That fills a gap that can be filled, and ends the
// warning when the node's restart has left the charts.
const firstSecond = (turn) => (turn % 30 === 0 && series.missingNodes().length ? 0 : Math.max(series.newest - overlap, 0));

// Every node reads all its recent requests for these, so they are asked for every third second.
const recentAreDue = (turn) => !status || turn % 3 === 0;

async function round(signal, turn) {
  const [live, said] = await Promise.all([
    askIfThere(`/live?scope=cluster&since=${firstSecond(turn)}`, { signal }),
    statusIsDue(turn) ? ask('/cluster/status', { signal }) : null,
    recentAreDue(turn) ? caches.refresh(signal) : null,
    recentAreDue(turn) ? requests.refresh(signal) : null,
  ]);
  const isFirst = !status;
  if (said) showStatus(said);
  if (live) showLive(live);
  if (isFirst) requestAnimationFrame(scrollToLinkedSection); // after the tables have been fitted
}

function showStatus(said) {
  status = said;
  setAttr(document.body, 'data-loaded', 'true');
  document.title = `${said.node} · KVCA`;
  setText($('node'), said.node);
  setAttr($('node'), 'title', said.node);
  setText($('where'), `${said.cluster}, ${said.ready ? 'ready' : 'not ready'}`);
  setText($('version'), `KVCA ${said.version}`);
  showAttention(said);
  showDown(said, (words) => backends.find(words));
  caches.update(said);
  usage.update(said);
  nodes.update(said);
  showFindings(said, (id) => backends.find(id));
  groups.update(said);
  backends.update(said);
  discovery.update(said);
  map.update(said);
  limits.update(said);
  explain.update(said);
}

function showLive(live) {
  series.take(live, status.usage.total.cached_share);
  tiles.update(status.usage.total);
  showMissing('coverage', status.usage.lacks, series.missingNodes());
}

const words = { live: 'Live', waiting: 'Waiting', failing: 'No response', locked: 'Token needed', paused: 'Paused' };

function tell(now) {
  const isStale = now.state !== 'live' && Boolean(now.good);
  // In an outage the banner has the time.
  setText($('connection'), isStale && now.state !== 'failing' ? `As of ${timeOf(now.good)}` : words[now.state]);
  setAttr($('connection'), 'data-state', now.state);
  setAttr(document.body, 'data-stale', isStale);
  setHidden($('outage'), now.state !== 'failing');
  setHidden($('attention'), now.state === 'failing'); // what was well need not be
  setHidden($('loading'), now.state === 'failing' || now.state === 'locked');
  setHidden($('login'), now.state !== 'locked');
  setHidden($('forget'), !token() || now.state === 'locked');
  if (now.state === 'failing') setText($('outage-text'), outage(now));
  if (now.state === 'locked') askForToken();
}

function outage({ good, since, tries, next }) {
  const who = status ? status.node : 'The node';
  const shown = good ? `What you see is from ${timeOf(good)}.` : 'Nothing is known yet.';
  return `${who} has not responded since ${timeOf(since)}. ${shown} Tried ${tries === 1 ? 'once' : `${tries} times`}, next at ${timeOf(next)}.`;
}

function askForToken() {
  setText($('login-note'), token() ? 'The node did not accept this token.' : 'It stays in this tab until you close it.');
  dropToken();
}

// dropToken also takes from the screen all that the token has shown. It needs no response from the node.
function dropToken() {
  setToken('');
  status = null;
  setAttr(document.body, 'data-loaded', null);
  document.title = 'KVCA';
  setText($('node'), 'Node');
  setAttr($('node'), 'title', null);
  setText($('where'), '');
  setText($('version'), 'KVCA');
  closeDetails();
}

$('login').addEventListener('submit', (event) => {
  event.preventDefault();
  setToken($('token').value.trim());
  $('token').value = '';
  poller.now();
});
$('forget').addEventListener('click', () => {
  dropToken();
  poller.restart();
});
$('retry').addEventListener('click', () => poller.now());

handleLinks();

new MutationObserver(fitTables).observe(document.querySelector('main'), { subtree: true, childList: true, characterData: true, attributeFilter: ['open', 'hidden'] });
addEventListener('resize', fitTables);

const showTheme = () => setText($('theme'), `Theme: ${theme()}`);
$('theme').addEventListener('click', nextTheme);
onTheme(showTheme);
showTheme();

const poller = new Poller(round, tell);
setAttr(document.body, 'data-started', 'true'); // late.js waits for it
// On a slow network late.js may have given up already.
setHidden($('late'), true);
setHidden($('connection'), false);
if (!document.hidden) poller.now();
