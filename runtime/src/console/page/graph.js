// The graph of the mesh: nodes on a ring, calls as arrows between them, sessions as dotted lines.

import { attr, h, Keyed, s, text } from "./dom.js";
import { fitted, widthOf } from "./fit.js";
import { orNone, perSecond, tone } from "./format.js";
import { crosses, Labels, Line } from "./labels.js";
import { CARD, layout } from "./layout.js";
import { failedText, isFailing } from "./loads.js";

/** @import { Box, Point } from "./labels.js" */
/** @import { Layout, Place } from "./layout.js" */
/** @import { Calls } from "./answers.d.ts" */
/** @typedef {{ name: string, state: string, services: string[], rate_text: string | null }} GraphNode */
/** @typedef {{ from: string, to: string, load: Calls }} Call */
/** @typedef {{ node: string, peer: string, path: string, round_trip_text?: string }} Session */
/**
 * The line for a call or session. `isNear` is set if it touches the hovered node.
 * @typedef {{ key: string, line: Line, isNear: boolean }} Drawn
 */
/** @typedef {Call & Drawn & { top: number }} Arrow */
/** @typedef {Session & Drawn} SessionLine */
/** @typedef {{ key: string, line: Line, usual: string, failing: string, isSession: boolean, width: number }} Mark */

/** Above this many arrows, labels are hidden. */
const LABELLED_MAX = 14;
/** Above this many arrows, they are drawn faint and without heads. */
const DENSE = 80;
/** Above this many sessions, only the hovered node's sessions are drawn. */
const SESSIONS_MAX = 10;
/**
 * Candidate offsets of an arrow's middle from a straight line. The first that avoids all cards is used.
 */
const BENDS = [14, -14, 45, -45, 80, -80, 120, -120, 170, -170];
/** The offsets for a pair of opposite arrows. Each bends to its left, which separates them. */
const BENDS_OF_TWO = [34, 20, 8, 60, 90, 130, 180];
const NAME = "600 13px";
const SMALL = "11px";
/** Padding around the name on a card, and around its other lines, in pixels. */
const BESIDE_NAME = 27 + 14;
const BESIDE_SMALL = 12 + 10;
/** Clearance between a dot and lines, in pixels. */
const DOT = 9;

export class Graph {
  /** The hovered node. @type {string | null} */
  near = null;
  isDense = false;
  labels = new Labels();
  /** @type {[GraphNode[], Call[], Session[]]} */
  #last = [[], [], []];
  /** @type {Layout} */
  #layout = { width: 0, height: 0, places: new Map(), card: null, ring: null };

  constructor() {
    /** @type {Keyed<SessionLine, SVGGElement>} */
    this.sessions = new Keyed(s("g"), ({ key }) => key, () => s("g", {}, s("title"), s("path", { class: "session" })), updateSession);
    /** @type {Keyed<Arrow, SVGGElement>} */
    this.calls = new Keyed(s("g"), ({ key }) => key, () => s("g", {}, s("title"), s("path", { class: "call" }), s("path", { class: "tip" })), (group, call) => this.#updateCall(group, call));
    /** @type {Keyed<GraphNode & { key: string }, SVGAElement>} */
    this.nodes = new Keyed(s("g"), ({ key }) => key, (node) => this.#makeNode(node), (a, node) => this.#updateNode(a, node));
    /** @type {Keyed<Mark & Point, SVGTextElement>} */
    this.marks = new Keyed(s("g"), ({ key }) => key, () => s("text", { class: "mark" }, s("tspan"), s("tspan", { class: "bad" })), updateMark);
    const groups = [this.sessions, this.calls, this.marks, this.nodes].map((keyed) => keyed.parent);
    this.svg = s("svg", { class: "graph", role: "group", "aria-label": "Nodes, and the calls between them" }, groups);
    this.element = h("div", {}, this.svg);
    new ResizeObserver(() => this.#last[0].length > 0 && this.show(...this.#last)).observe(this.element);
  }

  /**
   * @param {GraphNode[]} nodes
   * @param {Call[]} calls
   * @param {Session[]} sessions
   */
  show(nodes, calls, sessions) {
    this.#last = [nodes, calls, sessions];
    const onCards = nodes.map((node) => Math.max(widthOf(node.name, NAME) + BESIDE_NAME, widthOf(offers(node), SMALL) + BESIDE_SMALL));
    const besideDots = nodes.map((node) => widthOf(node.name, SMALL));
    const wanted = { card: Math.max(0, ...onCards), dot: Math.max(0, ...besideDots) };
    this.#layout = layout(nodes.map((node) => node.name), this.element.clientWidth || 900, wanted);
    attr(this.svg, "viewBox", `0 0 ${this.#layout.width} ${Math.round(this.#layout.height)}`);
    const arrows = this.#arrows(calls);
    this.isDense = arrows.length > DENSE;
    this.svg.classList.toggle("is-dense", this.isDense);
    this.calls.show(arrows);
    const lines = this.#lines(sessions);
    this.svg.classList.toggle("has-sessions", lines.length > 0);
    this.sessions.show(lines);
    this.marks.show(this.#placeMarks(arrows, lines));
    const kind = this.#layout.card ? "card" : "dot";
    this.nodes.show(nodes.map((node) => ({ ...node, key: `${kind} ${node.name}` })));
  }

  // --- nodes ---

  /** @param {GraphNode} node */
  #makeNode(node) {
    const enter = () => this.#pointAt(node.name);
    const leave = () => this.#pointAt(null);
    const shape = this.#layout.card
      ? [s("rect", { y: -CARD.height / 2, height: CARD.height, rx: 9 }), s("circle", { class: "node-dot", cy: -13, r: 5 }),
        s("text", { class: "name", y: -8.5 }), s("text", { class: "small", y: 9 }), s("text", { class: "small", y: 23 })]
      : [s("circle", { class: "node-dot", r: 6 }), s("text", { class: "tick" })];
    return s("a", {
      href: `#/node/${encodeURIComponent(node.name)}`, onpointerenter: enter, onpointerleave: leave, onfocus: enter, onblur: leave,
    }, s("title"), shape);
  }

  /**
   * @param {SVGAElement} a
   * @param {GraphNode} node
   */
  #updateNode(a, node) {
    const { card, ring } = this.#layout;
    const place = this.#place(node.name);
    attr(a, "transform", `translate(${place.x.toFixed(1)} ${place.y.toFixed(1)})`);
    attr(a, "class", `is-${tone(node.state)} ${card ? "card" : ""}`);
    const serves = node.state !== "gone" && node.rate_text !== null ? `serves ${perSecond(node.rate_text)}` : "";
    const about = [node.name, node.state, serves].filter(Boolean).join(", ");
    attr(a, "aria-label", about);
    text(a.children[0], about);
    if (card) updateCard(a, node, card, serves);
    else if (ring) this.#updateDot(a, node, place, ring);
  }

  /**
   * @param {SVGAElement} a
   * @param {GraphNode} node
   * @param {Place} place
   * @param {NonNullable<Layout["ring"]>} ring
   */
  #updateDot(a, node, { x, y, angle }, { middle, isUpright, hasNames, dot, nameWidth }) {
    const [, circle, label] = a.children;
    if (!hasNames) {
      const { width } = this.#layout;
      text(label, this.near === node.name ? node.name : "");
      attr(label, "text-anchor", x > width * 0.75 ? "end" : x < width * 0.25 ? "start" : "middle");
      attr(label, "transform", `translate(0 ${y < middle.y ? 18 : -10})`);
      return;
    }
    text(label, fitted(node.name, nameWidth, SMALL));
    attr(circle, "r", dot.toFixed(1));
    const isLeft = Math.cos(angle) < -1e-6;
    if (isUpright) {
      const isMiddle = Math.abs(Math.cos(angle)) < 0.1;
      attr(label, "text-anchor", isMiddle ? "middle" : isLeft ? "end" : "start");
      attr(label, "transform", `translate(${isMiddle ? 0 : isLeft ? -11 : 11} ${isMiddle ? (Math.sin(angle) < 0 ? -12 : 20) : 4})`);
      return;
    }
    const degrees = (angle * 180) / Math.PI;
    attr(label, "text-anchor", isLeft ? "end" : "start");
    attr(label, "transform", `rotate(${(isLeft ? degrees + 180 : degrees).toFixed(2)}) translate(${isLeft ? -12 : 12} 4)`);
  }

  /**
   * Highlights the calls and sessions of a node.
   * @param {string | null} name
   */
  #pointAt(name) {
    this.near = name;
    this.svg.classList.toggle("is-looking", name !== null);
    this.show(...this.#last);
  }

  /**
   * @param {string} one
   * @param {string} other
   */
  #isNear(one, other) {
    return this.near !== null && (this.near === one || this.near === other);
  }

  /** @param {string} name */
  #place(name) {
    return /** @type {Place} */ (this.#layout.places.get(name));
  }

  // --- calls ---

  /**
   * @param {Call[]} calls
   * @returns {Arrow[]}
   */
  #arrows(calls) {
    const { places } = this.#layout;
    const drawn = calls.filter((call) => call.from !== call.to && places.has(call.from) && places.has(call.to));
    const top = Math.max(...drawn.map((call) => call.load.rate), 1);
    const backwards = new Set(drawn.map((call) => `${call.to}\n${call.from}`));
    return drawn.map((call) => {
      const key = `${call.from}\n${call.to}`;
      return { ...call, key, top, isNear: this.#isNear(call.from, call.to), line: this.#curve(call, backwards.has(key)) };
    });
  }

  /**
   * @param {SVGGElement} group
   * @param {Arrow} arrow
   */
  #updateCall(group, { from, to, load, top, line, isNear }) {
    const [title, path, tip] = group.children;
    const kind = isFailing(load) ? "failing" : load.rate > 0 ? "" : "still";
    const width = (this.isDense ? 0.8 : 1.2) + 2.6 * Math.sqrt(load.rate / top);
    attr(path, "d", curve(line));
    attr(path, "stroke-width", width.toFixed(2));
    attr(path, "class", `call ${kind} ${isNear ? "near" : ""}`);
    attr(tip, "class", `tip ${kind} ${isNear ? "near" : ""}`);
    const size = 4.5 + width;
    const { x, y, dx, dy } = line.at(1);
    attr(tip, "d", this.isDense && !isNear ? "" : `M0 0L${-size * 1.5} ${-size * 0.62}L${-size * 1.5} ${size * 0.62}Z`);
    attr(tip, "transform", `translate(${x.toFixed(1)} ${y.toFixed(1)}) rotate(${((Math.atan2(dy, dx) * 180) / Math.PI).toFixed(1)})`);
    text(title, `${from} → ${to}: ${describe(load)}`);
  }

  /**
   * An arrow from edge to edge. Arrows between cards bend around the cards in their way; on a ring
   * of dots, all arrows bend towards the middle.
   * @param {Call} call
   * @param {boolean} isPaired
   */
  #curve({ from, to }, isPaired) {
    const { card, ring } = this.#layout;
    const [one, other] = [this.#place(from), this.#place(to)];
    const [dx, dy] = [other.x - one.x, other.y - one.y];
    const length = Math.hypot(dx, dy) || 1;
    const bent = (/** @type {number} */ by, x = (one.x + other.x) / 2, y = (one.y + other.y) / 2) => {
      const control = { x: x - (dy / length) * by, y: y + (dx / length) * by };
      return new Line(leave(one, control, card), control, leave(other, control, card));
    };
    if (ring) {
      const { middle } = ring;
      return bent(6, one.x * 0.225 + other.x * 0.225 + middle.x * 0.55, one.y * 0.225 + other.y * 0.225 + middle.y * 0.55);
    }
    // An arrow stops short of the cards that it connects, so a good arrow crosses no card at all.
    const boxes = this.#boxes();
    const bends = (isPaired ? BENDS_OF_TWO : BENDS).map((by) => bent(by));
    return bends.find((line) => !boxes.some((box) => crosses(line, box))) ?? bends[0];
  }

  /**
   * The rectangles of the nodes.
   * @returns {Box[]}
   */
  #boxes() {
    const { card, places } = this.#layout;
    const half = card ? { across: card / 2, down: CARD.height / 2 } : { across: DOT, down: DOT };
    return [...places.values()].map(({ x, y }) => ({ x, y, ...half }));
  }

  // --- sessions ---

  /**
   * @param {Session[]} sessions
   * @returns {SessionLine[]}
   */
  #lines(sessions) {
    const { places, card } = this.#layout;
    const known = sessions.filter(({ node, peer }) => places.has(node) && places.has(peer));
    const shown = known.length <= SESSIONS_MAX ? known : known.filter(({ node, peer }) => this.#isNear(node, peer));
    return shown.map((session) => {
      const [one, other] = [this.#place(session.node), this.#place(session.peer)];
      const middle = { x: (one.x + other.x) / 2, y: (one.y + other.y) / 2 };
      const key = [session.node, session.peer].sort().join("\n");
      const line = new Line(leave(one, middle, card), middle, leave(other, middle, card));
      return { ...session, key, isNear: this.#isNear(session.node, session.peer), line };
    });
  }

  // --- labels ---

  /**
   * Draws the labels of lines. While a node is hovered, the other nodes' lines are faint and
   * unlabelled.
   * @param {Arrow[]} arrows
   * @param {SessionLine[]} sessions
   */
  #placeMarks(arrows, sessions) {
    const { card, places, width, height } = this.#layout;
    const isVisible = (/** @type {Drawn} */ { isNear }) => this.near === null || isNear;
    const calls = card && arrows.length <= LABELLED_MAX ? arrows.filter(isVisible) : arrows.filter(({ isNear }) => isNear).slice(0, LABELLED_MAX);
    const isSmall = places.size <= 4;
    const labelled = sessions.filter(({ isNear }) => card && (isNear || (isSmall && this.near === null)));
    const marks = [
      ...calls.map(({ key, line, load }) => mark(key, line, usual(load), isFailing(load) ? ` · ${failedText(load)} failed` : "")),
      ...labelled.map(({ key, line, path, round_trip_text: trip }) => ({ ...mark(`session ${key}`, line, `${path} ${orNone(trip)}`), isSession: true })),
    ];
    const lines = [...arrows, ...sessions].filter(isVisible).map(({ line }) => line);
    const found = this.labels.place(marks, lines, this.#boxes(), { width, height });
    return marks.flatMap((mark) => {
      const place = found.get(mark.key);
      return place ? [{ ...mark, x: place.x, y: place.y }] : [];
    });
  }
}

/**
 * @param {string} key
 * @param {Line} line
 * @param {string} usual
 * @returns {Mark}
 */
function mark(key, line, usual, failing = "") {
  // The width grows in steps, so that labels do not move with each digit.
  const width = Math.ceil(widthOf(usual + failing, SMALL) / 12) * 12;
  return { key, line, usual, failing, isSession: false, width };
}

/** @param {GraphNode} node */
function offers({ services }) {
  return services.join(", ") || "no services";
}

/**
 * @param {SVGAElement} a
 * @param {GraphNode} node
 * @param {number} card
 * @param {string} serves
 */
function updateCard(a, node, card, serves) {
  const [, rect, circle, name, services, load] = a.children;
  const left = -card / 2;
  attr(rect, "x", left);
  attr(rect, "width", card);
  attr(circle, "cx", left + 16);
  attr(name, "x", left + 27);
  for (const line of [services, load]) attr(line, "x", left + 12);
  text(name, fitted(node.name, card - BESIDE_NAME, NAME));
  text(services, fitted(offers(node), card - BESIDE_SMALL, SMALL));
  text(load, node.state === "gone" ? "gone" : serves);
}

/**
 * @param {SVGGElement} group
 * @param {SessionLine} session
 */
function updateSession(group, { node, peer, path, round_trip_text: trip, line }) {
  const [title, drawing] = group.children;
  attr(drawing, "d", curve(line));
  text(title, `session of ${node} and ${peer}: ${path} ${orNone(trip)}`);
}

/**
 * @param {SVGTextElement} element
 * @param {Mark & Point} mark
 */
function updateMark(element, { x, y, usual, failing, isSession }) {
  attr(element, "class", `mark ${isSession ? "faint" : ""}`);
  attr(element, "x", x.toFixed(1));
  attr(element, "y", (y + 4).toFixed(1));
  text(element.children[0], usual);
  text(element.children[1], failing);
}

/** @param {Line} line */
function curve({ start, control, end }) {
  const point = (/** @type {Point} */ { x, y }) => `${x.toFixed(1)} ${y.toFixed(1)}`;
  return `M${point(start)}Q${point(control)} ${point(end)}`;
}

/**
 * Returns the point where a line towards `control` leaves the shape of a node.
 * @param {Point} at
 * @param {Point} control
 * @param {number | null} card
 */
function leave(at, control, card) {
  const [dx, dy] = [control.x - at.x, control.y - at.y];
  const length = Math.hypot(dx, dy) || 1;
  if (!card) return { x: at.x + (dx / length) * DOT, y: at.y + (dy / length) * DOT };
  const [half, tall] = [card / 2 + 5, CARD.height / 2 + 5];
  const scale = Math.min(half / Math.abs(dx || 1e-9), tall / Math.abs(dy || 1e-9), 1);
  return { x: at.x + dx * scale, y: at.y + dy * scale };
}

/** @param {Calls} load */
function usual(load) {
  return perSecond(load.rate_text) + (load.p50_text ? ` · ${load.p50_text}` : "");
}

/** @param {Calls} load */
function describe(load) {
  return `${perSecond(load.rate_text)}, ${failedText(load)} failed, p50 ${orNone(load.p50_text)}, p99 ${orNone(load.p99_text)}`;
}
