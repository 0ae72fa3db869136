"""Uses a production Django and socket.io, each on two instances, in Chromium through a gateway during a rolling deploy."""

import itertools
import json
from collections import Counter
from collections.abc import Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import pytest
from playwright.sync_api import Browser, Page

from e2e.console.browser import chromium
from e2e.http.web import Web, ask
from e2e.support.ports import free_port
from e2e.support.processes import Process, python, run
from e2e.support.waiting import PATIENCE, wait

HERE = Path(__file__).resolve().parent
SITE_CHECK = ["--health", "/healthz", "--health-host", "shop.test", "--health-header", "X-Forwarded-Proto: https", "--health-status", "200"]
# Each kind of client asks which process serves it, again and again. It reconnects by itself.
CHAT = """async () => {
  window.seen = { errors: [], served: [[], []] };
  for (const [index, options] of [{}, { transports: ["polling"] }].entries()) {
    const socket = io({ ...options, forceNew: true, reconnectionDelay: 100 });
    socket.on("connect_error", (error) => seen.errors.push(`${error} ${error.description}`));
    await new Promise((connected) => socket.once("connect", connected));
    setInterval(() => socket.volatile.emit("who", (pid) => seen.served[index].at(-1) === pid || seen.served[index].push(pid)), 50);
  }
}"""
POST = "(url) => fetch(url, { method: 'POST', credentials: url.endsWith('api') ? 'include' : 'omit', headers: { 'content-type': 'application/json' } })"


class Deployment:
    """Two instances of a service, which are replaced one at a time."""

    def __init__(self, mesh: Web, service: str, arguments: Callable[[int], list[str]]) -> None:
        self.mesh, self.service, self.arguments, self.numbers = mesh, service, arguments, itertools.count()
        self.nodes = [self.start() for _ in range(2)]

    def start(self) -> Process:
        number = next(self.numbers)
        return self.mesh.node("expose", "--as", self.service, "--name", f"{self.service}-{number}", *self.arguments(number)).process

    def is_ready(self, count: int) -> bool:
        return any(it["name"] == self.service and len(it["nodes"]) == count for it in self.mesh.query("services") or [])

    def roll(self) -> None:
        for index, old in enumerate(self.nodes):
            self.nodes[index] = self.start()
            wait(f"a new instance of {self.service}", lambda: self.is_ready(3))
            old.terminate()
            assert old.wait(PATIENCE) == 0, f"a node of {self.service} has failed"


def django(mesh: Web, number: int) -> list[str]:
    socket = f"{mesh.folder}/site-{number}.sock"
    server = [*python("gunicorn"), f"--bind=unix:{socket}", "--threads=4", "--no-control-socket", "e2e.http.shop_site"]
    return [f"http+unix://{socket}", *SITE_CHECK, "--route", "admin=/admin/*", "--", *server]


def chat(_: int) -> list[str]:
    return [f"http://127.0.0.1:{free_port()}", "--health", "/", "--sticky", "cookie", "--", "node", str(HERE / "chat.cjs")]


@pytest.fixture(scope="module")
def port(mesh: Web) -> int:
    """The port of the gateway."""
    port, pem = free_port(), f"{mesh.folder}/gateway.pem"
    key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"]
    run("openssl", "req", "-x509", *key, "-subj", "/CN=test", "-out", pem, "-keyout", f"{pem}.key")
    mesh.node(
        *("gateway", str(port), "--without-proof", "anonymous", "--gateway-allow", "site/*,chat/*", "--access-log", "access.log"),
        *("--gateway-http", "site=shop.test,chat=chat.test,chat=listed.test,chat=partner.test,chat=unknown.test"),
        *("--gateway-origin", f"https://listed.test:{port}"),
        *("--gateway-cert", pem, "--gateway-key", f"{pem}.key"),
    )
    return port


@pytest.fixture(scope="module", autouse=True)
def deployments(mesh: Web, port: int) -> list[Deployment]:
    """The site and the chat, behind the gateway."""
    run(*python("e2e.http.shop_site"), cwd=mesh.folder)
    deployments = [Deployment(mesh, "site", lambda number: django(mesh, number)), Deployment(mesh, "chat", chat)]
    wait("the instances", lambda: all(it.is_ready(2) for it in deployments))
    return deployments


@pytest.fixture(scope="module")
def browser() -> Iterator[Browser]:
    with chromium("--host-resolver-rules=MAP *.test 127.0.0.1") as browser:
        yield browser


def add_group(mesh: Web, page: Page, site: str, name: str) -> None:
    page.goto(f"{site}/admin/auth/group/add/")
    page.fill("#id_name", name)
    with page.expect_navigation():
        page.click("input[name=_save]")
    assert "was added successfully" in page.content(), f"the group {name}: {page.inner_text('body')}"
    status = page.evaluate("(code) => fetch(`/callback?code=${code}`).then((it) => it.status)", name)
    assert status == 200, f"a slow callback gets {status}"


def test_health(mesh: Web, deployments: list[Deployment]) -> None:
    site = deployments[0]
    Path(mesh.folder, "unhealthy").touch()
    wait("the failing health view", lambda: not site.is_ready(2))
    Path(mesh.folder, "unhealthy").unlink()
    wait("the recovery", lambda: site.is_ready(2))


def test_deploy(mesh: Web, browser: Browser, port: int, deployments: list[Deployment]) -> None:
    site = f"https://shop.test:{port}"
    admin, *chats = (browser.new_context(ignore_https_errors=True).new_page() for _ in range(4))
    admin.goto(f"{site}/admin/")
    admin.fill("#id_username", "ada")
    admin.fill("#id_password", "pear")
    with admin.expect_navigation():
        admin.click("input[type=submit]")
    for page in chats:
        page.goto(f"https://chat.test:{port}/")
        page.evaluate(CHAT)
    groups = 0
    with ThreadPoolExecutor(1) as pool:
        rolling = [pool.submit(deployment.roll) for deployment in deployments]
        while not rolling[-1].done():
            groups += 1
            add_group(mesh, admin, site, str(groups))
        for deploy in rolling:
            deploy.result()
    admin.goto(f"{site}/admin/auth/group/")
    assert f"{groups} groups" in admin.content(), f"{groups} groups were added: {admin.inner_text('body')}"
    for page in chats:
        page.wait_for_function("seen.served.every((processes) => processes.length > 1)")
        seen = page.evaluate("seen")
        # A session moves only when its instance stops, and never returns.
        assert not seen["errors"] and all(len(set(it)) == len(it) <= 3 for it in seen["served"]), f"socket.io: {seen}"
    lines = [json.loads(line) for line in Path(mesh.folder, "access.log").read_text().splitlines()]
    statuses = Counter(it["status"] for it in lines if it["route"] == "admin")
    assert set(statuses) == {200, 302}, f"the admin's requests in the access log: {statuses}"
    print(f"{groups} forms were posted during the deploy")


def test_other_sites(browser: Browser, port: int) -> None:
    """The application's own rules decide. The gateway answers for a listed origin only if the application does not."""
    page, app = browser.new_context(ignore_https_errors=True).new_page(), f"https://chat.test:{port}"
    for site, expected in {"listed": [True, True], "partner": [True, False], "unknown": [False, False]}.items():
        page.goto(f"https://{site}.test:{port}/other-site")
        assert page.evaluate("typeof io") == "function", f"a page of {site} cannot load a script"
        allowed = [page.evaluate(f"(url) => ({POST})(url).then((it) => it.ok, () => false)", app + path) for path in ("/api", "/without-cors")]
        assert allowed == expected, f"the requests of a page of {site}: {allowed}"
        with page.expect_navigation():
            page.click("button")
        assert "Welcome" in page.content(), f"a form of {site}: {page.content()}"
    refused = ask(port, "POST", "/echo.Echo/Say", {"Origin": "https://unknown.test"})
    assert refused.status == 403 and b"--gateway-origin" in refused.body, f"a call of another site: {refused}"
