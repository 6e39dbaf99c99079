// The tree: on one side a list of znodes (children.js), on the other the znode that is chosen in it.

import { ask, download, Refused } from './api.js';
import { aclButton } from './acl.js';
import { changeButtons, restoreButton, say } from './change.js';
import { children, forget, head, inList, join, kind, row, rowOf, up } from './children.js';
import { dataView } from './data.js';
import { address, bytes, clock, count, date, duration, el, empty, ends, mark, name, plural, sessionLink, znodeLink } from './dom.js';
import { formerHolders, timeline } from './events.js';
import { addSelection } from './select.js';

export const label = 'Tree';
export const title = ({ path = '/' }) => path;

const ADDRESS_PAUSE_MS = 2000;
const ADDRESS_RETRIES = 5;
/** Similar paths that are offered in place of a missing one. */
const SIMILAR_MAX = 20;
/** Events that are shown for a missing path. */
const DELETES_MAX = 5;

const last = (path) => path.slice(path.lastIndexOf('/') + 1) || '/';
const go = (to) => document.dispatchEvent(new CustomEvent('go', { detail: to }));

export async function show(root, parameters, signal) {
  const path = parameters.path || '/';
  // Both at once: each waits a moment for the server.
  const asked = ask('znode', { path }, signal).catch((error) => {
    if (error instanceof Refused && error.status === 404) return null;
    throw error;
  });
  // If the request fails, `asked` reports it.
  const childCount = asked.then((znode) => znode && znode.stat.num_children, () => null);
  const early = parameters.text ? null : children(root, parameters, childCount, signal);
  early?.catch(() => {});
  const znode = await asked;
  if (!znode) {
    forget();
    return root.replaceChildren(bar(path, parameters, up(path)), await missing(path, signal));
  }
  const isLeaf = znode.stat.num_children === 0 && path !== '/';
  const list = await (early ?? found(parameters, path, signal));
  const detail = el('section', { class: 'detail', 'aria-label': 'The znode' }, details(znode));
  watchers(path, detail.querySelector('.watchers'), signal);
  queue(znode, detail.querySelector('.queue'), signal);
  // Each delete of a child increases cversion.
  if (znode.stat.cversion > znode.stat.num_children || znode.stat.ephemeral_owner !== '0x0') formerHolders(path, detail.querySelector('.former'), signal);
  const panes = root.querySelector('.panes');
  const old = panes?.firstElementChild;
  const searched = isLeaf && !parameters.text ? up(path) : path;
  if (list === old) {
    panes.lastElementChild.replaceWith(detail);
    root.firstElementChild.replaceWith(bar(path, parameters, searched));
  } else {
    const isSame = old && old.dataset.of === list.dataset.of;
    const [scrolled, focused] = isSame ? [old.scrollTop, old.contains(document.activeElement) && document.activeElement.dataset.path] : [0];
    root.replaceChildren(bar(path, parameters, searched), el('div', { class: 'panes' }, list, detail));
    list.scrollTop = scrolled;
    if (focused) rowOf(list, focused)?.focus({ preventScroll: true });
  }
  addSelection(list, znode);
  // A narrow window shows only this one of the two panes.
  root.dataset.side = isLeaf ? 'detail' : 'list';
  for (const row of list.querySelectorAll('a.row')) {
    const isShown = row.dataset.path === path;
    mark(row, isShown, 'true');
    // A new view is not part of the page yet, so it cannot scroll.
    if (isShown && list !== old) requestAnimationFrame(() => row.scrollIntoView({ block: 'nearest' }));
  }
}

/** What can be said of a path without a znode: similar ones, a way back, and its changes. */
async function missing(path, signal) {
  const told = await ask('search', { path: '/', text: path }, signal).catch((error) => {
    if (error instanceof Refused) return { found: [] };
    throw error;
  });
  const similar = told.found.slice(0, SIMILAR_MAX);
  const [former, deletes] = [el('div', { class: 'former' }), el('div', {})];
  formerHolders(path, former, signal);
  ask('events', { path, limit: DELETES_MAX }, signal).then(({ events }) => events.length && deletes.append(timeline(events)), () => {});
  return el('div', { class: 'missing' },
    empty(['Nothing at ', name(path)], similar.length ? 'These paths are similar:' : 'It was deleted, or never there.'),
    similar.length > 0 && el('ul', { class: 'similar' }, similar.map((znode) => el('li', {}, znodeLink(znode.name)))),
    el('p', { class: 'center' }, restoreButton(path)),
    former, deletes,
    past(path));
}

/** The path, a link for each part of it, and the search below another one. */
function bar(path, { text = '', in: where = 'names' }, below) {
  const parts = path === '/' ? [] : path.slice(1).split('/');
  const links = parts.map((part, at) => {
    const here = `/${parts.slice(0, at + 1).join('/')}`;
    return [el('span', { class: 'slash', 'aria-hidden': 'true' }, '/'), znodeLink(here, part, { 'aria-current': at === parts.length - 1 && 'page' })];
  });
  // The search keeps the text that the user types while a page loads.
  const typed = document.activeElement?.matches('.tree .search input') ? document.activeElement.value : null;
  const search = el('input', { type: 'search', value: typed ?? text, placeholder: 'Name, path or pattern*', 'aria-label': 'Search below this znode, or open a path', spellcheck: 'false', autocapitalize: 'off' });
  const place = el('select', { 'aria-label': 'Search in' }, el('option', { value: 'names', selected: where === 'names' }, 'names'), el('option', { value: 'data', selected: where === 'data' }, 'data'));
  const submit = (event) => {
    event.preventDefault();
    search.blur();
    const wanted = search.value;
    if (wanted.startsWith('/')) return go(address('tree', { path: wanted.replace(/\/+/g, '/').replace(/(.)\/$/, '$1') }));
    go(address('tree', { path: below, text: wanted, in: wanted && place.value === 'data' ? 'data' : undefined }));
  };
  if (typed !== null) queueMicrotask(() => search.focus());
  place.addEventListener('change', (event) => search.value && submit(event));
  return el('div', { class: 'bar' },
    el('nav', { class: 'path', 'aria-label': 'Path' }, znodeLink('/', '/', { class: 'top', 'aria-label': 'The root' }), links.flat().slice(1)),
    path !== '/' && el('a', { href: inList(up(path)), 'data-key': 'up', class: 'button', title: 'One znode up (u)' }, '↑ Up'),
    el('form', { class: 'search', role: 'search', onsubmit: submit }, search, place),
    el('div', { class: 'choices sides', role: 'group', 'aria-label': 'Show' }, side('list', 'Children'), side('detail', 'Data')));
}

const side = (key, text) => el('button', { type: 'button', 'data-shows': key, onclick: (event) => { event.target.closest('.view').dataset.side = key; } }, text);

async function found({ text, in: where }, path, signal) {
  const told = await ask('search', { path, text, in: where }, signal);
  const ends = {
    time: `Only ${count(told.searched)} of ${count(told.below)} znodes were searched in the time that a search may take. Search further down.`,
    finds: `The first ${told.found.length}. Search for more of the name, or further down.`,
  };
  const [its, names] = told.found.length === 1 ? ['its', 'name'] : ['their', 'names'];
  const said = `${plural(told.found.length, 'znode')} with “${text}” in ${its} ${where === 'data' ? 'data' : text.includes('/') ? names.replace('name', 'path') : names}`;
  const rows = told.found.map((znode) => {
    const item = row(znode.name, znode.name, znode);
    if (znode.around !== undefined) item.firstChild.append(el('q', {}, name(znode.around)));
    return el('li', {}, item);
  });
  forget();
  return el('section', { class: 'list', 'aria-label': 'Found' },
    el('div', { class: 'pager' }, el('span', { class: 'range' }, said), el('a', { class: 'button', href: address('tree', { path }) }, 'End search')),
    head(),
    rows.length ? el('ol', { class: 'rows' }, rows) : empty('Nothing found', `${plural(told.searched, 'znode')} searched below ${path}.`),
    el('p', { class: 'note' }, ends[told.ended_by] ?? `All ${plural(told.searched, 'znode')} below searched in ${duration(told.took_ms)}.`,
      told.hidden > 0 && ` ${plural(told.hidden, 'znode')} may not be read.`));
}

const fact = (term, ...value) => el('div', {}, el('dt', {}, term), el('dd', {}, ...value));
// The znodes that every new server has have no time.
const ago = (ms) => ms === 0 ? 'there from the beginning' : [date(ms), el('small', {}, ` ${duration(Math.max(0, Date.now() - ms), 1)} ago`)];

function details(znode) {
  const { stat, path } = znode;
  const copy = el('button', { type: 'button', class: 'quiet', onclick: () => copied(copy, path) }, 'Copy path');
  // The Stat is empty if the ACL hides it.
  const hasStat = 'version' in stat;
  const isEphemeral = hasStat && stat.ephemeral_owner !== '0x0';
  const changes = changeButtons(znode);
  return [
    el('header', {}, el('h1', {}, name(last(path))), kind(znode), copy,
      el('span', { class: 'buttons' }, changes.slice(0, -1),
        !isEphemeral && el('button', { type: 'button', title: 'Save this znode and all below it as JSON, for `import` of ringkeeper-cli', onclick: () => save('export', path) }, 'Export'),
        changes.slice(-1))),
    el('div', { class: 'queue' }),
    el('div', { class: 'former' }),
    znode.may_read && stat.data_length > 0 && el('button', { type: 'button', class: 'quiet aside', title: 'Save the data as a file', onclick: () => save('data', path) }, 'Download'),
    znode.may_read ? dataView(znode)
      : empty('You may not read this znode', 'Its ACL denies you READ. Choose Identity to authenticate.'),
    hasStat && el('h2', {}, 'Stat'),
    hasStat && el('dl', { class: 'facts' },
      fact('Changed', ago(stat.mtime)), fact('Created', ago(stat.ctime)),
      fact('Data', `${bytes(stat.data_length)}, version ${count(stat.version)}`),
      fact('Children', `${count(stat.num_children)}, version ${count(stat.cversion)}`),
      fact('All below', count(znode.below)),
      fact('ACL', `version ${count(stat.aversion)}`),
      isEphemeral && fact('Lives with', sessionLink(stat.ephemeral_owner), el('span', { class: 'owner' })),
      znode.ttl_ms !== undefined && fact('Time to live', duration(znode.ttl_ms)),
      fact('czxid', stat.czxid), fact('mzxid', stat.mzxid), fact('pzxid', stat.pzxid),
      znode.quota && fact('Quota', name(znode.quota)), znode.usage && fact('Used', name(znode.usage))),
    znode.acl && [el('div', { class: 'headed' }, el('h2', {}, 'ACL'), aclButton(znode)), el('table', { class: 'acl' }, el('tbody', {}, znode.acl.map(access)))],
    el('h2', {}, 'Watched by'), el('div', { class: 'watchers' }, '…'),
    el('h2', {}, 'Changes'), past(path),
    el('p', { class: 'note' }, `Read at ${clock(Date.now())}, as of ${znode.zxid}.`),
  ];
}

/** The last changes of the znode. They need a button, because the server may have to read the whole log. */
function past(path) {
  const element = el('div', { class: 'past' });
  const search = async () => {
    element.replaceChildren(el('p', { class: 'note' }, 'Reading the log …'));
    const told = await ask('past', { path }).catch((error) => ({ refused: error.message }));
    if (told.refused) return element.replaceChildren(el('p', {}, told.refused));
    const { found, since, ended_by: endedBy } = told;
    const from = since === null ? 'The log has no writes.' : `The log was read back to ${date(since)}`;
    const why = { time: ', for as long as a search may take.', finds: ': there may be older ones.' }[endedBy] ?? ', where it begins.';
    element.replaceChildren(
      found.length > 0 && el('ol', {}, found.map((write) => el('li', {},
        el('time', {}, date(write.time)), el('span', { class: 'kind' }, write.kind),
        // All begin with the path of this znode.
        el('span', { class: 'name', title: write.path }, write.path === path ? '' : ends(write.path.slice(path === '/' ? 0 : path.length))),
        write.session === '0x0' ? 'the server' : sessionLink(write.session)))) || el('p', {}, 'No change found.'),
      el('p', { class: 'note' }, from, since === null ? '' : why));
  };
  element.append(el('button', { type: 'button', onclick: search }, 'Search the log for who changed it'));
  return element;
}

const RIGHTS = { c: 'create', d: 'delete', r: 'read', w: 'write', a: 'set ACL' };

function access({ scheme, id, perms }) {
  const rights = perms.length === 5 ? 'everything' : [...perms].map((letter) => RIGHTS[letter]).join(', ') || 'nothing';
  return el('tr', {}, el('td', {}, scheme === 'world' ? 'everyone' : [`${scheme} `, name(id)]), el('td', {}, rights), el('td', {}, el('code', {}, perms)));
}

/** Refusals appear as a message, because the buttons stay as they are. */
const save = (what, path) => download(what, path).catch((error) => say(name(error.message)));

async function copied(button, text) {
  await navigator.clipboard.writeText(text).then(() => { button.textContent = 'Copied'; }, () => { button.textContent = 'Cannot copy'; });
  setTimeout(() => { button.textContent = 'Copy path'; }, 1500);
}

/** Where a client is: its address, and its server if that is another one. */
const client = ({ address: at, server }) => [at ?? 'address unknown', server !== null && el('span', { class: 'weak' }, ` at server ${server}`)];

/** Who holds the lock or leads the election of this znode, and who waits. Other servers take a few seconds to tell the
 *  addresses of their clients, so the page asks again. */
async function queue(znode, element, signal, retries = ADDRESS_RETRIES) {
  if (!('version' in znode.stat)) return;
  const isEphemeral = znode.stat.ephemeral_owner !== '0x0';
  if (!isEphemeral && znode.stat.num_children === 0) return;
  const told = await ask('queue', { path: znode.path }, signal).catch(() => null);
  if (!told?.count || signal.aborted) return;
  if (retries > 0 && told.turns.some((turn) => !turn.address)) {
    setTimeout(() => signal.aborted || queue(znode, element, signal, retries - 1), ADDRESS_PAUSE_MS);
  }
  if (isEphemeral) return element.parentElement.querySelector('.owner').replaceChildren(' ', ...client(told.turns[0]).filter(Boolean));
  const { turns, count: all } = told;
  const holders = turns.filter(({ holds }) => holds);
  const waiting = all - holders.length;
  const first = holders[0];
  // A narrow window shows the list first, which does not answer the question.
  if (retries === ADDRESS_RETRIES) element.closest('.view')?.setAttribute('data-side', 'detail');
  const who = holders.length > 1 ? `${plural(holders.length, 'client')} share it` : [el('b', {}, first.address ?? first.session), ' holds it'];
  element.replaceChildren(
    el('h2', {}, 'Lock or election'),
    el('p', {}, who, `, for ${duration(Math.max(0, Date.now() - first.since))}. `, waiting ? `${plural(waiting, 'client')} ${waiting === 1 ? 'waits' : 'wait'}.` : 'Nobody waits.'),
    el('ol', { class: 'turns' }, turns.map((turn, at) => el('li', { class: turn.holds ? 'holds' : '' },
      el('span', { class: 'place' }, turn.holds ? 'holds' : count(at + 1 - holders.length)),
      el('span', { class: 'client' }, el('a', { href: address('sessions', { id: turn.session }) }, client(turn)), turn.label && [' ', name(turn.label, { class: 'weak' })]),
      el('span', { class: 'since' }, duration(Math.max(0, Date.now() - turn.since))),
      el('span', { class: 'name' }, el('a', { href: address('tree', { path: join(znode.path, turn.name) }), title: turn.label ? `${turn.name}: ${turn.label}` : turn.name }, ends(turn.name)))))),
    all > turns.length ? el('p', { class: 'note' }, `The first ${count(turns.length)}.`) : '');
}

async function watchers(path, element, signal) {
  const told = await ask('watchers', { path }, signal).catch(() => null);
  if (!told || signal.aborted) return;
  const { sessions } = told;
  element.replaceChildren(sessions.length === 0 ? 'no client of this server'
    : el('ul', { class: 'inline' }, sessions.slice(0, told.told_at_most).map(({ session, address: client }) => el('li', {}, sessionLink(session), ` ${client}`))));
}
