// Progressive enhancement for the web UI: live updates, running timers, filtering while typing and keyboard shortcuts.
// Every page and form also works without JavaScript.
"use strict";

const queryOne = (selector, root = document) => root.querySelector(selector);
const queryAll = (selector, root = document) => [...root.querySelectorAll(selector)];
document.documentElement.classList.add("has-script");

// Update the children of `oldParent` to match those of `newParent`. Reuse nodes where possible, to preserve focus,
// selections and typed text.
function morph(oldParent, newParent) {
  const byId = new Map([...oldParent.children].filter((node) => node.id).map((node) => [node.id, node]));
  const newNodes = [...newParent.childNodes];
  const ids = new Set(newNodes.map((node) => node.id));
  for (const [id, node] of byId) if (!ids.has(id)) node.remove();
  let cursor = oldParent.firstChild;
  for (const newNode of newNodes) {
    const reusable = cursor && !cursor.id && cursor.nodeName === newNode.nodeName ? cursor : null;
    const oldNode = newNode.id ? byId.get(newNode.id) : reusable;
    if (newNode.id) while (cursor && !cursor.id && oldNode && cursor !== oldNode) cursor = removeAndGetNext(cursor);
    if (oldNode && oldNode === cursor) cursor = cursor.nextSibling;
    else oldParent.insertBefore(oldNode ?? newNode, cursor);
    if (oldNode && !oldNode.isEqualNode(newNode)) updateNode(oldNode, newNode);
  }
  while (cursor) cursor = removeAndGetNext(cursor);
}

function removeAndGetNext(node) {
  const next = node.nextSibling;
  node.remove();
  return next;
}

function updateNode(oldNode, newNode) {
  if (oldNode.nodeType !== Node.ELEMENT_NODE) {
    const isAppended = newNode.data.startsWith(oldNode.data); // appending preserves the user's text selection
    return isAppended
      ? oldNode.appendData(newNode.data.slice(oldNode.data.length))
      : oldNode.replaceData(0, oldNode.length, newNode.data);
  }
  if (oldNode.name === "job" && oldNode.value !== newNode.value) oldNode.checked = false; // now refers to other tasks
  for (const { name } of [...oldNode.attributes]) if (!newNode.hasAttribute(name)) oldNode.removeAttribute(name);
  for (const { name, value } of newNode.attributes)
    if (oldNode.getAttribute(name) !== value) oldNode.setAttribute(name, value);
  morph(oldNode, newNode);
}

let stream = null;
let renderedAtMs = performance.now();

function renderParts(parts) {
  const focused = document.activeElement;
  const scrolledUp = queryAll("[data-follows]")
    .filter((element) => element.scrollHeight - element.scrollTop - element.clientHeight > 8);
  for (const [id, html] of Object.entries(parts)) {
    const template = document.createElement("template");
    template.innerHTML = html;
    if (id === "title") document.title = template.content.textContent;
    else morph(document.getElementById(id), template.content);
  }
  if ("main" in parts) renderedAtMs = performance.now();
  if (focused !== document.activeElement && focused.isConnected) focused.focus({ preventScroll: true });
  scrollToEnd(scrolledUp);
}

function scrollToEnd(excluded = []) {
  for (const element of queryAll("[data-follows]"))
    if (!excluded.includes(element)) element.scrollTop = element.scrollHeight;
}

// A page is live only while heartbeats confirm it. These are wall-clock times, which also pass while a laptop sleeps.
const STALE_AFTER_MS = 10_000, RECONNECT_AFTER_MS = 8000, RESUME_GRACE_MS = 2000;
let confirmedAtMs = Date.now(), heardAtMs = Date.now(), resumedAtMs = Date.now();
let isConfirmed = false, hasEnded = false;

function showLiveStatus() {
  const isOld = Date.now() - confirmedAtMs > STALE_AFTER_MS && Date.now() - resumedAtMs > RESUME_GRACE_MS;
  const [textContent, className] = hasEnded ? ["updates stopped", "calm"]
    : isOld || queryOne("#outage *") ? ["not live", "bad"]
    : isConfirmed ? ["live", "good"] : ["connecting", "calm"];
  if (queryOne("#live").textContent !== textContent) Object.assign(queryOne("#live"), { textContent, className });
  if (isOld && queryOne("#stale").hidden) queryOne("#stale time").textContent = new Date(confirmedAtMs).toLocaleString();
  queryOne("#stale").hidden = !isOld || hasEnded;
}

// Open or reopen the event stream. Hidden tabs have none, because browsers allow only six connections per host.
function connectStream() {
  stream?.close();
  stream = null;
  if (document.hidden || hasEnded || !("live" in document.body.dataset)) return;
  const source = (stream = new EventSource(location.href));
  heardAtMs = Date.now();
  const on = (kind, handler) => source.addEventListener(kind, (event) => {
    heardAtMs = Date.now();
    handler(JSON.parse(event.data));
    showLiveStatus();
  });
  on("user", (name) => name === document.body.dataset.user || location.reload());
  on("parts", renderParts);
  on("heartbeat", (isCurrent) => {
    if (isCurrent) [isConfirmed, confirmedAtMs] = [true, Date.now()];
  });
  source.onerror = () => (isConfirmed = false);
  on("gone", () => {
    hasEnded = true;
    connectStream();
  });
}

function resumeStream() {
  [isConfirmed, resumedAtMs] = [false, Date.now()];
  connectStream();
  if (stream) showLiveStatus();
}

// A connection to a machine that has lost power reports no error.
setInterval(() => {
  if (!stream) return;
  if (Date.now() - heardAtMs > RECONNECT_AFTER_MS) connectStream();
  showLiveStatus();
}, 500);

function formatDuration(seconds) {
  const pad = (number) => String(number).padStart(2, "0");
  const [days, hours, minutes] = [seconds / 86400, (seconds / 3600) % 24, (seconds / 60) % 60].map(Math.floor);
  const prefix = days ? `${days}-${pad(hours)}:${pad(minutes)}` : hours ? `${hours}:${pad(minutes)}` : minutes;
  return `${prefix}:${pad(seconds % 60)}`;
}

setInterval(() => {
  const elapsed = Math.floor((performance.now() - renderedAtMs) / 1000);
  if (queryOne("#live.good"))
    for (const element of queryAll("[data-ticks]"))
      element.textContent = formatDuration(+element.dataset.ticks + elapsed);
}, 1000);

let filterTimer = 0;

function applyFilters(form) {
  const query = new URLSearchParams([...new FormData(form)].filter(([, value]) => value)).toString();
  history.replaceState(null, "", location.pathname + (query && `?${query}`));
  connectStream();
}

document.addEventListener("input", ({ target }) => {
  if (target.form?.id === "filters") {
    clearTimeout(filterTimer);
    filterTimer = setTimeout(applyFilters, 200, target.form);
  } else if (target.id === "choose-all") {
    for (const element of queryAll("input[name=job]", target.form)) element.checked = target.checked;
  } else if (target.id === "with-keys") {
    localStorage.withoutKeys = target.checked ? "" : "yes";
  } else if (target.dataset.fills && target.files[0]) {
    loadScriptFile(document.getElementById(target.dataset.fills), target.files[0],
      queryOne("[name=job-name]", target.form));
  }
});

async function loadScriptFile(area, file, name) {
  const bytes = await file.arrayBuffer();
  try {
    area.value = new TextDecoder("utf-8", { fatal: true }).decode(bytes);
  } catch {
    return alert(`${file.name} is not valid UTF-8. Save it as UTF-8, or submit it with sbatch.`);
  }
  if (!/^#SBATCH.*\s(-J|--job-name)/m.test(area.value)) name.value ||= file.name;
}

document.addEventListener("submit", (event) => {
  const question = event.submitter?.dataset.asks;
  const formId = event.target.elements["form-id"];
  if (formId) formId.value = document.body.dataset.formId;
  if (event.target.id === "filters") applyFilters(event.target);
  if (event.target.id === "filters" || (question && !confirm(question))) event.preventDefault();
});

document.addEventListener("click", ({ target }) => document.getElementById(target.dataset?.opens)?.showModal());

function moveFocus(offset) {
  const rows = queryAll("[data-line]");
  const current = document.activeElement.closest("tr")?.querySelector("[data-line]") ?? document.activeElement;
  rows[Math.max(0, rows.indexOf(current) + offset)]?.focus();
}

let previousKey = "";

document.addEventListener("keydown", (event) => {
  const { key, target } = event;
  if (key === "Enter" && (event.ctrlKey || event.metaKey)) return target.closest(".submit")?.requestSubmit();
  if (target.matches("textarea, select, input:not([type=checkbox])")) return key === "Escape" ? target.blur() : undefined;
  if (event.ctrlKey || event.metaKey || event.altKey || localStorage.withoutKeys || queryOne("dialog[open]")) return;
  const isNavigation = previousKey === "g" || key === "?";
  previousKey = key;
  if (isNavigation) return queryAll("[data-key]").find((element) => element.dataset.key === key)?.click();
  if (key === "j" || key === "k") moveFocus(key === "j" ? 1 : -1);
  if (key === "x") target.closest("tr")?.querySelector("input[name=job]")?.click();
  if (key === "/" && queryOne("[type=search]")) {
    event.preventDefault();
    queryOne("[type=search]").select();
  }
});

// Log in with the token from a `flurm login` link. A user who is already logged in must confirm first, because the link
// may belong to another user.
function consumeLoginToken() {
  const form = queryOne("#login");
  if (!form || !location.hash.includes(".")) return;
  form.token.value = location.hash.slice(1);
  history.replaceState(null, "", location.pathname + location.search);
  if (!document.body.dataset.user) form.submit();
}

queryOne("#with-keys").checked = !localStorage.withoutKeys;
queryOne("header [aria-current]")?.scrollIntoView({ block: "nearest", inline: "center" });
document.addEventListener("visibilitychange", resumeStream);
// A user who goes back to a form and sends it again means another action.
addEventListener("pageshow", ({ persisted }) => persisted && (document.body.dataset.formId += Date.now()));
queryOne("textarea#script")?.setSelectionRange(1e9, 1e9);
addEventListener("hashchange", consumeLoginToken);
consumeLoginToken();
scrollToEnd();
connectStream();
