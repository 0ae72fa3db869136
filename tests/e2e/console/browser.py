"""Chromium, and a tab that checks how the console looks."""

import shutil
from collections.abc import Iterator, Mapping
from contextlib import contextmanager
from pathlib import Path
from typing import Any, ClassVar, Literal

from playwright.sync_api import Browser, sync_playwright

from e2e.support.waiting import wait

CONTRAST = 4.5
# User input must be shown as plain text.
MARKUP = "<b>pear</b><img/src=x>"
# The browser may only connect to the console.
BROWSER = ["--no-sandbox", "--disable-gpu", "--no-first-run", "--disable-background-networking", "--disable-component-update", "--disable-sync"]
# Finds text with too little contrast, by painting first its backgrounds and then its colour on a canvas.
TOO_FAINT = """(least) => {
  const pen = Object.assign(document.createElement("canvas"), { width: 1, height: 1 }).getContext("2d", { willReadFrequently: true });
  const paint = (colour, alpha = 1) => {
    pen.globalAlpha = alpha;
    pen.fillStyle = colour;
    pen.fillRect(0, 0, 1, 1);
    const linear = [...pen.getImageData(0, 0, 1, 1).data].slice(0, 3).map((part) => part / 255)
      .map((part) => (part <= 0.04045 ? part / 12.92 : ((part + 0.055) / 1.055) ** 2.4));
    return 0.2126 * linear[0] + 0.7152 * linear[1] + 0.0722 * linear[2];
  };
  const faint = [];
  const judge = (element, colour, words) => {
    const above = [];
    for (let at = element; at; at = at.parentElement) above.unshift(at);
    let behind = paint("white");
    for (const at of above) if (!(at instanceof SVGElement)) behind = paint(getComputedStyle(at).backgroundColor);
    const svg = element.closest("svg");
    if (svg) {
      const { x, y, width, height } = element.getBoundingClientRect();
      for (const shape of svg.querySelectorAll("rect, circle")) {
        const box = shape.getBoundingClientRect();
        const isBehind = shape.compareDocumentPosition(element) & Node.DOCUMENT_POSITION_FOLLOWING;
        const [across, down] = [x + width / 2, y + height / 2];
        if (isBehind && box.left < across && across < box.right && box.top < down && down < box.bottom) behind = paint(getComputedStyle(shape).fill);
      }
    }
    const before = paint(colour, above.reduce((alpha, at) => alpha * getComputedStyle(at).opacity, 1));
    const contrast = (Math.max(before, behind) + 0.05) / (Math.min(before, behind) + 0.05);
    if (contrast < least) faint.push(`${words}: ${contrast.toFixed(2)}`);
  };
  const walker = document.createTreeWalker(document.body, NodeFilter.SHOW_TEXT);
  for (let text = walker.nextNode(); text; text = walker.nextNode()) {
    const element = text.parentElement;
    const words = text.data.trim();
    if (!words || element.closest(".hidden, .skip, script, noscript, :disabled") || !element.checkVisibility()) continue;
    const style = getComputedStyle(element);
    judge(element, element instanceof SVGElement ? style.fill : style.color, words);
  }
  for (const input of document.querySelectorAll("[placeholder]")) judge(input, getComputedStyle(input, "::placeholder").color, input.placeholder);
  return faint;
}"""
# Finds elements that overflow without indicating it, or that cannot be scrolled by keyboard.
CUT = """() => [...document.querySelectorAll("main *")].filter((box) => {
  const scrolls = ["auto", "scroll"].includes(getComputedStyle(box).overflowX) && box.scrollWidth > box.clientWidth + 1;
  return scrolls && !(box.tabIndex === 0 && getComputedStyle(box.parentElement, "::after").visibility === "visible");
}).map((box) => box.textContent.slice(0, 60))"""


@contextmanager
def chromium(*arguments: str) -> Iterator[Browser]:
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=shutil.which("chromium"), args=[*BROWSER, *arguments])
        try:
            yield browser
        finally:
            browser.close()


class Tab:
    """A page in the browser. An error in the browser's log fails the test, unless the console's node is down."""

    # Where `looks_right` saves its pictures. The option `--screenshots` sets it.
    screenshots: ClassVar[Path | None] = None

    def __init__(self, browser: Browser, url: str, **context: Any) -> None:
        self.context = browser.new_context(viewport={"width": 1280, "height": 860}, **context)
        self.page, self.url, self.away = self.context.new_page(), url, False
        self.complaints: list[str] = []
        self.page.on("console", lambda said: self.heard(said.type, said.text))
        self.page.on("pageerror", lambda error: self.heard("error", str(error)))

    def heard(self, kind: str, text: str) -> None:
        if kind in ("error", "warning") and not self.away:
            self.complaints.append(text)

    def open(self, route: str) -> None:
        self.page.goto(f"{self.url}#/{route}")
        self.page.locator("#status .dot.good").wait_for(timeout=20_000)

    def says(self, text: str, seconds: float = 20) -> None:
        wait(f"“{text}” on {self.page.url}", lambda: text in self.page.inner_text("body"), seconds)

    def is_legible(self, what: str) -> None:
        faint = self.page.evaluate(TOO_FAINT, CONTRAST)
        assert not faint, f"too little contrast: {what}: {faint}"

    def fits_a_phone(self, what: str) -> None:
        self.page.set_viewport_size({"width": 360, "height": 700})
        self.page.wait_for_timeout(100)
        width = self.page.evaluate("document.documentElement.scrollWidth")
        assert width <= 360, f"{what} is {width} wide"
        cut = self.page.evaluate(CUT)
        assert not cut, f"{what} is cut without a sign: {cut}"
        self.page.set_viewport_size({"width": 1280, "height": 860})

    def looks_right(self, name: str) -> None:
        """Checks the page in light and dark mode, wide and narrow. Saves screenshots if they were requested."""
        assert not self.page.locator("main b, main img").count(), f"{name}: a user's text became elements"
        schemes: list[Literal["light", "dark"]] = ["dark", "light"]
        for scheme in schemes:
            self.page.emulate_media(color_scheme=scheme)
            self.is_legible(f"{name} in {scheme}")
            if self.screenshots:
                self.page.screenshot(path=self.screenshots / f"{name}-{scheme}.png", full_page=True)
        self.fits_a_phone(name)

    def shows_row(self, table: str, cells: Mapping[str, str]) -> dict[str, str]:
        """Waits for a row with these cells, keyed by column name, and returns all of its cells."""
        read = "rows => rows.map((row) => Object.fromEntries([...row.cells].map((cell) => [cell.dataset.label, cell.textContent])))"
        rows = self.page.get_by_role("table", name=table).locator("tbody tr")
        found: list[dict[str, str]] = wait(f"{cells} in {table}", lambda: [row for row in rows.evaluate_all(read) if cells.items() <= row.items()])
        return found[0]

    def figure(self, label: str) -> str:
        return self.page.locator(f".figure:has(.label:text-is('{label}')) .value").inner_text()

    def rate(self, label: str) -> float:
        """Reads a figure as a number. It may be missing while a node is slow to respond."""
        shown = self.figure(label).replace(",", "")
        return float(shown) if shown.replace(".", "").isdigit() else 0.0

    def close(self) -> None:
        assert not self.complaints, f"the browser's log: {self.complaints}"
        self.context.close()
