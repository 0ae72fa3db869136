// Places the labels of lines: beside their line, clear of all lines, boxes and other labels.

/** @typedef {{ x: number, y: number }} Point */
/**
 * The centre of a rectangle, and half its width and height.
 * @typedef {{ x: number, y: number, across: number, down: number }} Box
 */
/**
 * A position beside a line: how far along it, how far away, and on which side.
 * @typedef {{ along: number, away: number, side: number }} Spot
 */
/** @typedef {{ key: string, line: Line, width: number }} Label */

/**
 * Sampling step along a line, in pixels. It is small enough to detect any line through a label.
 */
const STEP = 4;
/** Pixels around a label. */
const MARGIN = 3;
const HEIGHT = 13;
/**
 * Candidate label positions, best first: close to the line, near its middle, and on the side that it
 * bends towards.
 * @type {Spot[]}
 */
const SPOTS = [4, 11, 19].flatMap((away) => [0.5, 0.42, 0.58, 0.34, 0.66, 0.26, 0.74, 0.18, 0.82].flatMap((along) => [
  { along, away, side: 1 }, { along, away, side: -1 },
]));

/** A curve with one control point. */
export class Line {
  /** @type {(Point & { dx: number, dy: number })[] | null} */
  #points = null;

  /**
   * @param {Point} start
   * @param {Point} control
   * @param {Point} end
   */
  constructor(start, control, end) {
    this.start = start;
    this.control = control;
    this.end = end;
  }

  /** Computed on first use: a large mesh has thousands of lines, and few labels. */
  get points() {
    const { start, control, end } = this;
    const length = Math.hypot(control.x - start.x, control.y - start.y) + Math.hypot(end.x - control.x, end.y - control.y);
    const count = Math.max(2, Math.ceil(length / STEP));
    this.#points ??= Array.from({ length: count + 1 }, (_, at) => this.at(at / count));
    return this.#points;
  }

  /**
   * A point of the curve, from 0 at its start to 1 at its end, with the direction there.
   * @param {number} share
   */
  at(share) {
    const { start, control, end } = this;
    const mix = (/** @type {"x" | "y"} */ key) => (1 - share) ** 2 * start[key] + 2 * share * (1 - share) * control[key] + share ** 2 * end[key];
    const slope = (/** @type {"x" | "y"} */ key) => (1 - share) * (control[key] - start[key]) + share * (end[key] - control[key]);
    const [dx, dy] = [slope("x"), slope("y")];
    const length = Math.hypot(dx, dy) || 1;
    return { x: mix("x"), y: mix("y"), dx: dx / length, dy: dy / length };
  }
}

export class Labels {
  /** @type {Map<string, Spot>} */
  #known = new Map();

  /**
   * Returns the centres of the labels by key. Earlier labels have priority. A label keeps its position
   * while it fits there, and is omitted if it fits nowhere.
   * @param {Label[]} wanted
   * @param {Line[]} lines
   * @param {Box[]} boxes
   * @param {{ width: number, height: number }} size of the picture
   */
  place(wanted, lines, boxes, size) {
    const taken = [...boxes];
    /** @type {Map<string, Point & { spot: Spot }>} */
    const places = new Map();
    for (const { key, line, width } of wanted) {
      const known = this.#known.get(key);
      const boxOf = (/** @type {Spot} */ spot) => beside(line, spot, width);
      const isFree = (/** @type {Spot} */ spot) =>
        isInside(boxOf(spot), size) && !taken.some((box) => overlap(box, boxOf(spot))) && !lines.some((other) => crosses(other, boxOf(spot)));
      const spot = [...(known ? [known] : []), ...SPOTS].find(isFree);
      if (!spot) continue;
      const box = boxOf(spot);
      taken.push(box);
      places.set(key, { x: box.x, y: box.y, spot });
    }
    this.#known = new Map([...places].map(([key, { spot }]) => [key, spot]));
    return places;
  }
}

/**
 * @param {Line} line
 * @param {Spot} spot
 * @param {number} width
 * @returns {Box}
 */
function beside(line, { along, away, side }, width) {
  const { x, y, dx, dy } = line.at(along);
  const [across, down] = [width / 2 + 2 * MARGIN, HEIGHT / 2 + MARGIN];
  const distance = (Math.abs(dy) * across + Math.abs(dx) * down + away - MARGIN) * side;
  return { x: x - dy * distance, y: y + dx * distance, across, down };
}

/**
 * @param {Box} one
 * @param {Box} other
 */
function overlap(one, other) {
  return Math.abs(one.x - other.x) < one.across + other.across && Math.abs(one.y - other.y) < one.down + other.down;
}

/**
 * Whether a line runs through a box.
 * @param {Line} line
 * @param {Box} box
 */
export function crosses({ points }, { x, y, across, down }) {
  return points.some((point) => Math.abs(point.x - x) < across && Math.abs(point.y - y) < down);
}

/**
 * @param {Box} box
 * @param {{ width: number, height: number }} size
 */
function isInside({ x, y, across, down }, { width, height }) {
  return x >= across && x <= width - across && y >= down && y <= height - down;
}
