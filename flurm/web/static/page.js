// What the pages do beyond HTML: stay current, count seconds, filter while one types, and take keys.
// Every page and form works without this.
"use strict";

const one = (selector, within = document) => within.querySelector(selector);
const all = (selector, within = document) => [...within.querySelectorAll(selector)];
document.documentElement.classList.add("has-script");

// Make `old`'s children like `fresh`'s, keeping every node that can stay: focus, choices and typed text stay with it.
function morph(old, fresh) {
  const byId = new Map([...old.children].filter((each) => each.id).map((each) => [each.id, each]));
  const wanted = [...fresh.childNodes];
  const ids = new Set(wanted.map((each) => each.id));
  for (const [id, each] of byId) if (!ids.has(id)) each.remove();
  let at = old.firstChild;
  for (const want of wanted) {
    const alike = at && !at.id && at.nodeName === want.nodeName ? at : null;
    const have = want.id ? byId.get(want.id) : alike;
    if (want.id) while (at && !at.id && have && at !== have) at = removed(at);
    if (have && have === at) at = at.nextSibling;
    else old.insertBefore(have ?? want, at);
    if (have && !have.isEqualNode(want)) update(have, want);
  }
  while (at) at = removed(at);
}

function removed(node) {
  const next = node.nextSibling;
  node.remove();
  return next;
}

function update(have, want) {
  if (have.nodeType !== Node.ELEMENT_NODE) {
    const isLonger = want.data.startsWith(have.data); // what is selected in a growing output stays so
    return isLonger ? have.appendData(want.data.slice(have.data.length)) : have.replaceData(0, have.length, want.data);
  }
  if (have.name === "job" && have.value !== want.value) have.checked = false; // it stands for other tasks now
  for (const { name } of [...have.attributes]) if (!want.hasAttribute(name)) have.removeAttribute(name);
  for (const { name, value } of want.attributes) if (have.getAttribute(name) !== value) have.setAttribute(name, value);
  morph(have, want);
}

let stream = null;
let drawnMs = performance.now();

function show(parts) {
  const focused = document.activeElement;
  const leftBehind = all("[data-follows]").filter((each) => each.scrollHeight - each.scrollTop - each.clientHeight > 8);
  for (const [id, html] of Object.entries(parts)) {
    const fresh = document.createElement("template");
    fresh.innerHTML = html;
    if (id === "title") document.title = fresh.content.textContent;
    else morph(document.getElementById(id), fresh.content);
  }
  if ("main" in parts) drawnMs = performance.now();
  if (focused !== document.activeElement && focused.isConnected) focused.focus({ preventScroll: true });
  follow(leftBehind);
}

function follow(but = []) {
  for (const each of all("[data-follows]")) if (!but.includes(each)) each.scrollTop = each.scrollHeight;
}

function tell(text, tone) {
  Object.assign(one("#live"), { textContent: text, className: tone });
}

// A tab that nobody sees has no stream: browsers open but six connections to a host.
function listen() {
  stream?.close();
  stream = null;
  if (document.hidden || !("live" in document.body.dataset)) return;
  const source = (stream = new EventSource(location.href));
  let lost = 0;
  const on = (kind, act) => source.addEventListener(kind, (event) => act(JSON.parse(event.data)));
  on("user", (name) => name === document.body.dataset.user || location.reload());
  on("parts", (parts) => {
    clearTimeout(lost);
    lost = 0;
    tell("live", "good");
    show(parts);
  });
  on("gone", () => {
    source.close();
    tell("updates stopped", "calm");
  });
  source.onerror = () => {
    lost ||= setTimeout(() => stream === source && tell("connection lost", "bad"), 3000);
    if (source.readyState === EventSource.CLOSED) setTimeout(() => stream === source && listen(), 5000);
  };
}

function span(seconds) {
  const two = (number) => String(number).padStart(2, "0");
  const [days, hours, minutes] = [seconds / 86400, (seconds / 3600) % 24, (seconds / 60) % 60].map(Math.floor);
  const before = days ? `${days}-${two(hours)}:${two(minutes)}` : hours ? `${hours}:${two(minutes)}` : minutes;
  return `${before}:${two(seconds % 60)}`;
}

setInterval(() => {
  const passed = Math.floor((performance.now() - drawnMs) / 1000);
  if (one("#live.good")) for (const each of all("[data-ticks]")) each.textContent = span(+each.dataset.ticks + passed);
}, 1000);

let typing = 0;

function filter(form) {
  const query = new URLSearchParams([...new FormData(form)].filter(([, value]) => value)).toString();
  history.replaceState(null, "", location.pathname + (query && `?${query}`));
  listen();
}

document.addEventListener("input", ({ target }) => {
  if (target.form?.id === "filters") {
    clearTimeout(typing);
    typing = setTimeout(filter, 200, target.form);
  } else if (target.id === "choose-all") {
    for (const each of all("input[name=job]", target.form)) each.checked = target.checked;
  } else if (target.id === "with-keys") {
    localStorage.withoutKeys = target.checked ? "" : "yes";
  } else if (target.dataset.fills && target.files[0]) {
    fill(document.getElementById(target.dataset.fills), target.files[0], one("[name=job-name]", target.form));
  }
});

async function fill(area, file, name) {
  const bytes = new Uint8Array(await file.arrayBuffer());
  const encoding = { "255,254": "utf-16le", "254,255": "utf-16be" }[bytes.slice(0, 2)] ?? "utf-8";
  try {
    area.value = new TextDecoder(encoding, { fatal: true }).decode(bytes);
  } catch {
    return alert(`${file.name} is not valid UTF-8. Save it as UTF-8, or submit it with sbatch.`);
  }
  if (!/^#SBATCH.*\s(-J|--job-name)/m.test(area.value)) name.value ||= file.name;
}

document.addEventListener("submit", (event) => {
  const question = event.submitter?.dataset.asks;
  if (event.target.id === "filters") filter(event.target);
  if (event.target.id === "filters" || (question && !confirm(question))) event.preventDefault();
});

document.addEventListener("click", ({ target }) => document.getElementById(target.dataset?.opens)?.showModal());

function step(by) {
  const lines = all("[data-line]");
  const here = document.activeElement.closest("tr")?.querySelector("[data-line]") ?? document.activeElement;
  lines[Math.max(0, lines.indexOf(here) + by)]?.focus();
}

let before = "";

document.addEventListener("keydown", (event) => {
  const { key, target } = event;
  if (key === "Enter" && (event.ctrlKey || event.metaKey)) return target.closest(".submit")?.requestSubmit();
  if (target.matches("textarea, select, input:not([type=checkbox])")) return key === "Escape" ? target.blur() : undefined;
  if (event.ctrlKey || event.metaKey || event.altKey || localStorage.withoutKeys || one("dialog[open]")) return;
  const goes = before === "g" || key === "?";
  before = key;
  if (goes) return all("[data-key]").find((each) => each.dataset.key === key)?.click();
  if (key === "j" || key === "k") step(key === "j" ? 1 : -1);
  if (key === "x") target.closest("tr")?.querySelector("input[name=job]")?.click();
  if (key === "/" && one("[type=search]")) {
    event.preventDefault();
    one("[type=search]").select();
  }
});

// The link of `flurm login`. Who is logged in already is asked first: the link may be somebody else's.
function takeToken() {
  const form = one("#login");
  if (!form || !location.hash.includes(".")) return;
  form.token.value = location.hash.slice(1);
  history.replaceState(null, "", location.pathname + location.search);
  if (!document.body.dataset.user) form.submit();
}

one("#with-keys").checked = !localStorage.withoutKeys;
one("header [aria-current]")?.scrollIntoView({ block: "nearest", inline: "center" });
document.addEventListener("visibilitychange", listen);
addEventListener("hashchange", takeToken);
takeToken();
follow();
listen();
