"""In Chromium, the book in target/book answers a newcomer's questions. `.ci/run book` builds it first."""

import re
import shutil
import threading
from collections.abc import Iterator
from functools import partial
from http.server import SimpleHTTPRequestHandler, ThreadingHTTPServer
from pathlib import Path
from urllib.parse import urlsplit

import pytest
from playwright.sync_api import Page, expect, sync_playwright

BOOK = Path(__file__).resolve().parents[3] / "target/book"

# Each question, and the pages that answer it.
QUESTIONS = {
    "how do I back up my data": ["operate/backup"],
    "how to deploy on kubernetes": ["operate/deployment"],
    "run a job every night": ["guides/timers"],
    "how do I set a timeout on a call": ["guides/calls"],
    "keep state after a restart": ["guides/durable-state"],
    "write a service in python": ["start/python", "guides/python"],
    "how do I call a service with curl": ["interop/json"],
    "publish and subscribe": ["guides/topics"],
    "how do I roll back a bad version": ["operate/canaries"],
    "why are my calls failing": ["operate/observability"],
}


@pytest.fixture(scope="module")
def book_url() -> Iterator[str]:
    handler = partial(SimpleHTTPRequestHandler, directory=BOOK)
    with ThreadingHTTPServer(("127.0.0.1", 0), handler) as server:
        threading.Thread(target=server.serve_forever, daemon=True).start()
        yield f"http://127.0.0.1:{server.server_port}/"
        server.shutdown()


@pytest.fixture(scope="module")
def browser_tab(book_url: str) -> Iterator[Page]:
    with sync_playwright() as playwright:
        browser = playwright.chromium.launch(executable_path=shutil.which("chromium"))
        yield browser.new_page(base_url=book_url)
        browser.close()


@pytest.fixture(scope="module")
def front_page(browser_tab: Page) -> Page:
    """The front page with its search bar open. The tests share it, because the index takes seconds to load."""
    browser_tab.goto("index.html")
    browser_tab.get_by_role("button", name="Toggle Searchbar").click()
    return browser_tab


def search(front_page: Page, question: str) -> list[str]:
    """The page of each result, in the order shown."""
    search_bar = front_page.get_by_role("searchbox")
    search_bar.fill(question)
    # The search starts when a key is released.
    search_bar.press("End")
    expect(front_page.locator("#mdbook-searchresults-header")).to_contain_text(
        f"'{question}'", timeout=30_000
    )
    links = front_page.locator("#mdbook-searchresults a").evaluate_all(
        "links => links.map(link => link.href)"
    )
    return [urlsplit(link).path.removeprefix("/").removesuffix(".html") for link in links]


@pytest.mark.parametrize("question", QUESTIONS)
def test_a_question_has_its_page_among_the_first_three_results(front_page: Page, question: str) -> None:
    first_three = search(front_page, question)[:3]
    assert any(page in first_three for page in QUESTIONS[question]), first_three


def test_a_users_page_comes_before_protocols_and_internals(front_page: Page) -> None:
    results = search(front_page, "idempotency key")
    assert results[0] == "guides/once"
    assert results.index("guides/calls") < results.index("protocol/state")


def test_a_term_of_the_protocol_finds_its_page(front_page: Page) -> None:
    assert "protocol/identity" in search(front_page, "succession certificate")[:3]


def test_a_keyword_finds_a_page_that_lacks_the_word(front_page: Page) -> None:
    assert search(front_page, "circuit breaker")[0] == "guides/balancing"


def test_each_list_of_keywords_belongs_to_a_page(front_page: Page) -> None:
    pages = front_page.evaluate("Object.keys(window.pageKeywords)")
    assert [page for page in pages if not (BOOK / f"{page}.html").is_file()] == []


def test_the_beginning_of_a_word_finds_its_page(front_page: Page) -> None:
    assert "interop/graphql" in search(front_page, "graphq")[:3]


def test_a_result_highlights_no_stop_words(front_page: Page) -> None:
    search(front_page, "what is a mailbox")
    first_result = front_page.locator("#mdbook-searchresults a").first
    expect(first_result).to_have_attribute("href", re.compile(r"\?highlight=mailbox#"))
