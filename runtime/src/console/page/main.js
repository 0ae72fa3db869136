// The application shell: opens pages, refreshes them every second, and reports when the node does not
// respond.

import { get, Gone, Locked, messageOf, setToken } from "./ask.js";
import { actorsPage } from "./actors.js";
import { parts, takeToken } from "./address.js";
import { attr, fill, h, Keyed, text } from "./dom.js";
import { eventsPage } from "./events.js";
import { Findings } from "./findings.js";
import { things } from "./format.js";
import { catalog, inspectPage, viewsPage } from "./inspect.js";
import { logsPage } from "./logs.js";
import { meshPage } from "./mesh.js";
import { nodePage } from "./node.js";
import { policyPage } from "./policy.js";
import { servicePage } from "./service.js";
import { servicesPage } from "./services.js";
import { hold, isHeld } from "./steady.js";
import { tracePage } from "./trace.js";
import { tracesPage } from "./traces.js";
import { Traffic } from "./traffic.js";

/**
 * The context passed to a page: the shared traffic of the mesh, the rest of the URL, a signal that
 * aborts when the page closes, and a function to refresh immediately.
 * @typedef {{ traffic: Traffic, argument: string, signal: AbortSignal, refresh: () => void }} Opened
 */
/** @typedef {{ title: string, element: HTMLElement, refresh: (signal: AbortSignal) => Promise<void> }} Page */
/** @typedef {Page & { controller: AbortController }} OpenPage */

const PAUSE_MS = 1000;
/** Maximum unresponsive nodes named in a notice. */
const NAMED_MAX = 5;
const PAGES = ["Mesh", "Services", "Actors", "Policy", "Traces", "Logs", "Events"];
/** @type {Record<string, (opened: Opened) => Page>} */
const ROUTES = {
  mesh: meshPage, node: nodePage, services: servicesPage, service: servicePage, actors: actorsPage, traces: tracesPage,
  trace: tracePage, logs: logsPage, events: eventsPage, policy: policyPage, inspect: inspectPage, views: viewsPage,
};
/**
 * The navigation link to highlight for pages that have no link of their own.
 * @type {Record<string, string>}
 */
const ABOVE = { node: "mesh", service: "services", trace: "traces" };

const traffic = new Traffic((service) => findings.subjects.has(service));
const [nav, status, held, theme, notices, main] = ["nav", "status", "hold", "theme", "notices", "main"]
  .map((id) => /** @type {HTMLElement} */ (document.getElementById(id)));
const findings = new Findings(/** @type {HTMLElement} */ (document.getElementById("findings")));
/** @type {Keyed<{ title: string, href: string, isOpen: boolean }, HTMLAnchorElement>} */
const menu = new Keyed(nav, ({ href }) => href, ({ href, title }) => h("a", { href }, title), (a, { isOpen }) => attr(a, "aria-current", isOpen && "page"));
/** @type {OpenPage | null} */
let page = null;
/** @type {ReturnType<typeof setTimeout> | undefined} */
let timer;
/** Cancels the latest refresh, when a newer one starts. */
let running = new AbortController();
/** Whether the last request got no response. */
let isLost = false;
/** The node that serves the console, once its name is known. @type {string | null} */
let node = null;

// --- routing ---

function open() {
  const token = takeToken();
  if (token) setToken(token);
  const [route, ...rest] = routed();
  const isFirst = page === null;
  page?.controller.abort();
  const controller = new AbortController();
  page = { ...ROUTES[route]({ traffic, argument: rest.join("/"), signal: controller.signal, refresh: refreshNow }), controller };
  // Before its first response, a page would show misleading zeros.
  page.element.hidden = true;
  hold(false);
  fill(main, page.element);
  document.title = `${page.title} · qmesh`;
  showMenu();
  if (!isFirst) {
    main.focus({ preventScroll: true });
    scrollTo(0, 0);
  }
  refreshNow();
}

/** The route and its arguments. `#/TITLE` is short for `#/views/TITLE`. */
function routed() {
  const [name] = parts();
  if (Object.hasOwn(ROUTES, name)) return parts();
  return name && location.hash.startsWith("#/") ? ["views", name] : ["mesh"];
}

function showMenu() {
  const [[route, argument], services] = [routed(), catalog.known ?? []];
  const open = route === "inspect" ? services.find(({ service }) => service === argument)?.inspection.title : route === "views" && argument;
  const titles = [...new Set(services.map(({ inspection }) => inspection.title))].sort();
  menu.show([
    ...PAGES.map((title) => ({ title, href: `#/${title.toLowerCase()}`, isOpen: title.toLowerCase() === (ABOVE[route] ?? route) })),
    ...titles.map((title) => ({ title, href: `#/views/${encodeURIComponent(title)}`, isOpen: title === open })),
  ]);
}

// --- refreshing ---

function refreshNow() {
  clearTimeout(timer);
  if (!document.hidden && page) refresh(page);
}

/**
 * Refreshes a page every second, or less often if responses are slow. A hidden page sends no queries.
 * @param {OpenPage} asking
 */
async function refresh(asking) {
  const began = performance.now();
  // Only pages that fetch traffic show totals that can lack nodes.
  traffic.silent = new Map();
  running.abort();
  running = new AbortController();
  const signal = AbortSignal.any([asking.controller.signal, running.signal]);
  try {
    await asking.refresh(signal);
    if (isLost) found();
    answered(asking);
  } catch (error) {
    if (signal.aborted) return;
    failed(asking, error);
  }
  if (signal.aborted || document.hidden) return;
  const took = performance.now() - began;
  clearTimeout(timer);
  timer = setTimeout(() => refresh(asking), Math.max(PAUSE_MS - took, took));
}

// --- status notices ---

/** @param {Page} asking */
function answered(asking) {
  lock(false);
  asking.element.hidden = false;
  if (traffic.silent.size > 0) notice("warn", ...missing(traffic.silent));
  else notices.replaceChildren();
  say("good", node ? `live from ${node}` : "live");
  if (!node) learnName();
  findings.refresh();
  // If the node is gone, the page's own refresh reports that.
  catalog.get().then(showMenu, showMenu);
}

/**
 * Shows which nodes are missing from the totals, and why.
 * @param {Map<string, string>} silent
 * @returns {[string, string]}
 */
function missing(silent) {
  const why = [...silent].slice(0, NAMED_MAX).map(([name, words]) => `${name}: ${words}`).join("; ");
  const more = silent.size > NAMED_MAX ? `; and ${silent.size - NAMED_MAX} more` : "";
  return [`${things(silent.size, "node")} ${silent.size === 1 ? "is" : "are"} not in these numbers.`, why + more];
}

async function learnName() {
  try {
    node = (await get("about", "about")).node;
  } catch {
    // The next refresh tries again.
  }
}

/** The node is responding again. It may have restarted, which resets its counters. */
function found() {
  isLost = false;
  node = null;
  traffic.forget();
}

/**
 * @param {Page} asking
 * @param {unknown} error
 */
function failed(asking, error) {
  if (error instanceof Locked) return unlock(error.message);
  if (error instanceof Gone) {
    isLost = true;
    say("bad", "no answer");
    const what = node ? `The node ${node}, which serves this console, does not answer.` : "The node that serves this console does not answer.";
    const before = asking.element.hidden ? "" : "The page shows its last answer. ";
    notice("bad", what, `${before}Trying again every second.`);
    return;
  }
  lock(false);
  // Show the page even without a response, since its controls can change the query.
  asking.element.hidden = false;
  say("warn", "no valid answer");
  notice("warn", "The node could not answer this query.", messageOf(error));
}

/**
 * @param {string} tone
 * @param {string} strong
 * @param {string} more
 */
function notice(tone, strong, more) {
  const [shown] = notices.children;
  if (shown instanceof HTMLElement && shown.dataset.said === strong + more) return;
  const element = h("div", { class: `notice ${tone}` }, h("strong", {}, strong), h("span", {}, more));
  element.dataset.said = strong + more;
  fill(notices, element);
}

/**
 * @param {string} tone
 * @param {string} words
 */
function say(tone, words) {
  if (status.dataset.said === tone + words) return;
  status.dataset.said = tone + words;
  status.replaceChildren(h("span", { class: `dot ${tone}` }), words);
  attr(status, "title", words);
}

/**
 * A locked console shows only the form for its token.
 * @param {boolean} isLocked
 */
function lock(isLocked) {
  for (const part of [nav, held, main]) part.hidden = isLocked;
  if (isLocked) findings.element.hidden = true;
}

/** @param {string} why */
function unlock(why) {
  say("warn", "locked");
  lock(true);
  if (document.getElementById("token")) return;
  const input = h("input", { id: "token", type: "password", autocomplete: "off", required: true, class: "grow" });
  const submit = (/** @type {SubmitEvent} */ event) => {
    event.preventDefault();
    setToken(input.value);
    notices.replaceChildren();
    refreshNow();
  };
  const form = h("form", { class: "controls", onsubmit: submit },
    h("label", { for: "token" }, "Token"), input, h("button", { class: "primary", type: "submit" }, "Open"));
  fill(notices, h("div", { class: "notice warn" }, h("strong", {}, "This console is locked."), h("span", {}, why), form));
  input.focus();
}

// --- light and dark ---

/** @type {Record<string, [sign: string, label: string]>} */
const THEMES = { auto: ["◐", "as the system"], light: ["☀", "light"], dark: ["☾", "dark"] };
const THEME_KEY = "qmesh-theme";

/** @param {string} name */
function applyTheme(name) {
  const [sign, label] = THEMES[name];
  attr(document.documentElement, "data-theme", name === "auto" ? null : name);
  text(theme, sign);
  attr(theme, "aria-label", `Colours: ${label}. Change`);
  attr(theme, "title", `Colours: ${label}`);
  theme.dataset.name = name;
}

held.addEventListener("click", () => {
  hold(!isHeld());
  refreshNow();
});

theme.addEventListener("click", () => {
  const names = Object.keys(THEMES);
  const next = names[(names.indexOf(theme.dataset.name ?? "") + 1) % names.length];
  localStorage.setItem(THEME_KEY, next);
  applyTheme(next);
});

const chosen = localStorage.getItem(THEME_KEY) ?? "";
applyTheme(Object.hasOwn(THEMES, chosen) ? chosen : "auto");
addEventListener("hashchange", open);
document.addEventListener("visibilitychange", refreshNow);
open();
