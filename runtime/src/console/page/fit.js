// Measures text, and truncates it to fit. It elides the middle, because similar names differ at their
// ends.

const FAMILY = getComputedStyle(document.documentElement).getPropertyValue("--sans");
const pen = /** @type {CanvasRenderingContext2D} */ (document.createElement("canvas").getContext("2d"));

/**
 * The width in pixels.
 * @param {string} words
 * @param {string} font Weight and size, as `600 13px`.
 */
export function widthOf(words, font) {
  pen.font = `${font} ${FAMILY}`;
  return pen.measureText(words).width;
}

/**
 * The text, shortened to a width in pixels.
 * @param {string} words
 * @param {number} width
 * @param {string} font
 */
export function fitted(words, width, font) {
  if (widthOf(words, font) <= width) return words;
  const letters = [...words];
  for (let kept = letters.length - 1; kept > 1; kept -= 1) {
    const shown = `${letters.slice(0, Math.ceil(kept / 2)).join("")}…${letters.slice(-Math.floor(kept / 2)).join("")}`;
    if (widthOf(shown, font) <= width) return shown;
  }
  return "…";
}
