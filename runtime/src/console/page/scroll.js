// A box that scrolls horizontally if its content overflows. It indicates which side has more content,
// and supports keyboard scrolling.

import { attr, h } from "./dom.js";

/**
 * @param {string} label
 * @param {Element} content
 */
export function scroller(label, content) {
  const box = h("div", { class: "scroll", role: "group", "aria-label": label }, content);
  const frame = h("div", { class: "scroll-frame" }, box);
  const update = () => {
    const hidden = box.scrollWidth - box.clientWidth;
    attr(box, "tabindex", hidden > 1 ? "0" : null);
    frame.classList.toggle("more-before", box.scrollLeft > 1);
    frame.classList.toggle("more-behind", hidden - box.scrollLeft > 1);
  };
  box.addEventListener("scroll", update, { passive: true });
  const sizes = new ResizeObserver(update);
  sizes.observe(box);
  sizes.observe(content);
  return frame;
}
