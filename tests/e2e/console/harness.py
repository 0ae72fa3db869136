"""A mesh of processes and a browser tab, for the tests of the console."""

import json
import os
import signal
import subprocess
import sys
import time
import urllib.error
import urllib.request
from collections.abc import Callable, Mapping
from email.message import Message
from typing import Any, Literal, TypeVar

from playwright.sync_api import Browser

sys.path.insert(0, os.path.join(os.path.dirname(os.path.abspath(__file__)), ".."))
from failures import check

Found = TypeVar("Found")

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


def wait(what: str, ready: Callable[[], Found], seconds: float = 30) -> Found:
    """Polls until `ready` returns a value, and returns it."""
    end = time.monotonic() + seconds
    while not (found := ready()):
        check(time.monotonic() < end, f"no {what} within {seconds} s")
        time.sleep(0.1)
    return found


class Mesh:
    """Nodes of one data directory, by name."""

    def __init__(self, qmesh: str, data: str) -> None:
        self.qmesh, self.data = qmesh, data
        self.nodes: dict[str, subprocess.Popen[str]] = {}

    def serve(self, service: str, name: str, *more: str) -> str | None:
        """Starts a node, and returns the address of its console, if it has one."""
        return self.start(["serve", service], name, *more)

    def start(self, words: list[str], name: str, *more: str) -> str | None:
        """Like `serve`, with any command that runs a node."""
        command = [self.qmesh, *words, "--name", name, "--data-dir", self.data, "-o", "json", *more]
        node = subprocess.Popen(command, stdout=subprocess.PIPE, stderr=subprocess.DEVNULL, text=True)
        self.nodes[name] = node
        line = node.stdout.readline() if node.stdout else ""
        check(line, f"{name} did not start")
        console: str | None = json.loads(line).get("console")
        return console

    def run(self, *words: str) -> str:
        """Runs a command that must succeed, and returns its JSON output."""
        ended = subprocess.run([self.qmesh, *words, "--data-dir", self.data, "-o", "json"], capture_output=True, text=True, timeout=60)
        check(ended.returncode == 0, str(ended))
        return ended.stdout

    def kill(self, name: str) -> None:
        node = self.nodes.pop(name)
        node.send_signal(signal.SIGKILL)
        node.wait(30)

    def end(self) -> None:
        for node in self.nodes.values():
            if node.stdin:
                node.stdin.close()
            node.terminate()
        for node in self.nodes.values():
            node.wait(30)


def ask(url: str, query: object, headers: Mapping[str, str] | None = None) -> tuple[int, Message, str]:
    """Sends a query as a program would, and returns the response's status, headers and body."""
    body = json.dumps(query).encode()
    request = urllib.request.Request(f"{url}api/ask", body, {"Content-Type": "application/json", **(headers or {})})
    try:
        with urllib.request.urlopen(request, timeout=15) as response:
            return response.status, response.headers, response.read().decode()
    except urllib.error.HTTPError as error:
        return error.code, error.headers, error.read().decode()


class Tab:
    """A page in the browser. An error in the browser's log fails the test, unless the console's node is down."""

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
        check(not faint, f"too little contrast: {what}: {faint}")

    def fits_a_phone(self, what: str) -> None:
        self.page.set_viewport_size({"width": 360, "height": 700})
        self.page.wait_for_timeout(100)
        width = self.page.evaluate("document.documentElement.scrollWidth")
        check(width <= 360, f"{what} is {width} wide")
        cut = self.page.evaluate(CUT)
        check(not cut, f"{what} is cut without a sign: {cut}")
        self.page.set_viewport_size({"width": 1280, "height": 860})

    def looks_right(self, name: str) -> None:
        """Checks the page in light and dark mode, wide and narrow. Saves screenshots if they were requested."""
        check(not self.page.locator("main b, main img").count(), f"{name}: a user's text became elements")
        schemes: list[Literal["light", "dark"]] = ["dark", "light"]
        for scheme in schemes:
            self.page.emulate_media(color_scheme=scheme)
            self.is_legible(f"{name} in {scheme}")
            if len(sys.argv) > 2:
                self.page.screenshot(path=os.path.join(sys.argv[2], f"{name}-{scheme}.png"), full_page=True)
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
        check(not self.complaints, f"the browser's log: {self.complaints}")
        self.context.close()
