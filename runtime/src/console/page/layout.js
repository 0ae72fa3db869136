// Places the nodes of a graph on a ring, sorted by name, so that a join or leave barely moves the other
// nodes. Small meshes are drawn as cards, large meshes as dots.

/** @typedef {{ x: number, y: number, angle: number }} Place */
/**
 * `card` is the width of the cards. Nodes that are dots have no cards, but a `ring`.
 * @typedef {{ width: number, height: number, places: Map<string, Place>, card: number | null, ring: Ring | null }} Layout
 */
/**
 * The layout of dots: the `middle` of the ring, whether names are `upright` or radial, whether names
 * fit at all, the radius of a dot, and the space for a name.
 * @typedef {{ middle: { x: number, y: number }, isUpright: boolean, hasNames: boolean, dot: number, nameWidth: number }} Ring
 */

/** The height of cards, and the limits of their width. */
export const CARD = { height: 64, least: 130, most: 290 };
/** Pixels between cards. */
const GAP = 24;
/** Above this many nodes, they are drawn as dots. */
const CARDS_MAX = 9;
/** Above this many dots, names are drawn radially. */
const UPRIGHT_MAX = 12;
/** Dots closer than this show their names only on hover. */
const SPACING = 11;
/** The smallest ring of dots, and the margin between names and the edge. */
const RADIUS = 60;
const EDGE = 18;

/**
 * @param {string[]} names
 * @param {number} available The width that the page has.
 * @param {{ card: number, dot: number }} wanted The widths at which all words fit on cards, and beside dots.
 * @returns {Layout}
 */
export function layout(names, available, wanted) {
  const width = Math.max(300, Math.min(available, 1280));
  const widest = Math.min(Math.max(wanted.card, CARD.least), CARD.most);
  for (let card = widest; names.length <= CARDS_MAX && card >= CARD.least; card -= 10) {
    const made = ofCards(names, width, card);
    if (!isCrowded([...made.places.values()], card)) return { width, card, ring: null, ...made };
  }
  return ofDots(names, width, wanted.dot);
}

/**
 * @param {Place[]} places
 * @param {number} card
 */
function isCrowded(places, card) {
  return places.some((one, at) => places.slice(at + 1).some((other) =>
    Math.abs(one.x - other.x) < card + GAP && Math.abs(one.y - other.y) < CARD.height + GAP / 2));
}

/**
 * @param {string[]} names
 * @param {number} width
 * @param {number} card
 */
function ofCards(names, width, card) {
  const height = names.length <= 2 ? 220 : Math.min(540, 330 + names.length * 22);
  const radius = { x: Math.min(width / 2 - card / 2 - 8, 480), y: height / 2 - CARD.height / 2 - 18 };
  const middle = { x: width / 2, y: height / 2 };
  /** @type {Map<string, Place>} */
  const places = new Map();
  if (names.length === 1) {
    places.set(names[0], { ...middle, angle: 0 });
    return { height, places };
  }
  const start = names.length === 2 ? Math.PI : -Math.PI / 2;
  names.forEach((name, at) => {
    const angle = start + (2 * Math.PI * at) / names.length;
    places.set(name, { x: middle.x + radius.x * Math.cos(angle), y: middle.y + radius.y * Math.sin(angle), angle });
  });
  return withoutMargins(places);
}

/**
 * An odd number of nodes on a ring leaves unused space at the bottom.
 * @param {Map<string, Place>} places
 */
function withoutMargins(places) {
  const ys = [...places.values()].map((place) => place.y);
  const margin = CARD.height / 2 + 16;
  const shift = margin - Math.min(...ys);
  for (const place of places.values()) place.y += shift;
  return { places, height: Math.max(...ys) + shift + margin };
}

/**
 * @param {string[]} names
 * @param {number} width
 * @param {number} wanted
 * @returns {Layout}
 */
function ofDots(names, width, wanted) {
  const nameWidth = Math.min(wanted, width / 2 - RADIUS - EDGE);
  const radiusWithin = (/** @type {number} */ margin) => Math.max(Math.min((width - 2 * margin) / 2, 330), RADIUS);
  const spacingOn = (/** @type {number} */ radius) => (2 * Math.PI * radius) / names.length;
  const hasNames = spacingOn(radiusWithin(EDGE + nameWidth)) >= SPACING;
  const margin = hasNames ? EDGE + nameWidth : 14;
  const radius = radiusWithin(margin);
  const isUpright = names.length <= UPRIGHT_MAX;
  const height = 2 * (radius + (isUpright ? 30 : margin));
  const middle = { x: width / 2, y: height / 2 };
  /** @type {Map<string, Place>} */
  const places = new Map(names.map((name, at) => {
    const angle = -Math.PI / 2 + (2 * Math.PI * at) / names.length;
    return [name, { x: middle.x + radius * Math.cos(angle), y: middle.y + radius * Math.sin(angle), angle }];
  }));
  const dot = Math.max(2, Math.min(6, spacingOn(radius) * 0.3));
  return { width, height, places, card: null, ring: { middle, isUpright, hasNames, dot, nameWidth } };
}
