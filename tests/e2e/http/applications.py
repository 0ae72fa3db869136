#!/usr/bin/env python3
"""Uses a production Django and socket.io, each on two instances, in Chromium through a gateway during a rolling deploy.

    applications.py QMESH
"""

import itertools
import json
import shutil
import subprocess
import sys
from collections import Counter
from collections.abc import Callable
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from playwright.sync_api import Browser, Page, sync_playwright
from web import PATIENCE, Web, ask, free_port, run, wait, web

# isort: split
from harness import BROWSER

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

    def __init__(self, here: Web, service: str, arguments: Callable[[int], list[str]]) -> None:
        self.here, self.service, self.arguments, self.numbers = here, service, arguments, itertools.count()
        self.nodes = [self.start() for _ in range(2)]

    def start(self) -> subprocess.Popen[bytes]:
        number = next(self.numbers)
        self.here.node("expose", "--as", self.service, "--name", f"{self.service}-{number}", *self.arguments(number))
        return self.here.running[-1]

    def is_ready(self, count: int) -> bool:
        return any(it["name"] == self.service and len(it["nodes"]) == count for it in self.here.query("services") or [])

    def roll(self) -> None:
        for index, old in enumerate(self.nodes):
            self.nodes[index] = self.start()
            wait(f"a new instance of {self.service}", lambda: self.is_ready(3))
            old.terminate()
            self.here.expect(old.wait(PATIENCE) == 0, f"a node of {self.service} has failed")


def django(here: Web, number: int) -> list[str]:
    socket = f"{here.folder}/site-{number}.sock"
    server = [sys.executable, "-m", "gunicorn", f"--bind=unix:{socket}", "--threads=4", "--no-control-socket", f"--pythonpath={HERE}", "shop_site"]
    return [f"http+unix://{socket}", *SITE_CHECK, "--route", "admin=/admin/*", "--", *server]


def chat(_: int) -> list[str]:
    return [f"http://127.0.0.1:{free_port()}", "--health", "/", "--sticky", "cookie", "--", "node", str(HERE / "chat.cjs")]


def add_group(here: Web, page: Page, site: str, name: str) -> None:
    page.goto(f"{site}/admin/auth/group/add/")
    page.fill("#id_name", name)
    with page.expect_navigation():
        page.click("input[name=_save]")
    here.expect("was added successfully" in page.content(), f"the group {name}: {page.inner_text('body')}")
    status = page.evaluate("(code) => fetch(`/callback?code=${code}`).then((it) => it.status)", name)
    here.expect(status == 200, f"a slow callback gets {status}")


def check_deploy(here: Web, browser: Browser, port: int, deployments: list[Deployment]) -> None:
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
            add_group(here, admin, site, str(groups))
        for deploy in rolling:
            deploy.result()
    admin.goto(f"{site}/admin/auth/group/")
    here.expect(f"{groups} groups" in admin.content(), f"{groups} groups were added: {admin.inner_text('body')}")
    for page in chats:
        page.wait_for_function("seen.served.every((processes) => processes.length > 1)")
        seen = page.evaluate("seen")
        # A session moves only when its instance stops, and never returns.
        here.expect(not seen["errors"] and all(len(set(it)) == len(it) <= 3 for it in seen["served"]), f"socket.io: {seen}")
    print(f"{groups} forms were posted during the deploy")


def check_other_sites(here: Web, browser: Browser, port: int) -> None:
    """The application's own rules decide. The gateway answers for a listed origin only if the application does not."""
    page, app = browser.new_context(ignore_https_errors=True).new_page(), f"https://chat.test:{port}"
    for site, expected in {"listed": [True, True], "partner": [True, False], "unknown": [False, False]}.items():
        page.goto(f"https://{site}.test:{port}/other-site")
        here.expect(page.evaluate("typeof io") == "function", f"a page of {site} cannot load a script")
        allowed = [page.evaluate(f"(url) => ({POST})(url).then((it) => it.ok, () => false)", app + path) for path in ("/api", "/without-cors")]
        here.expect(allowed == expected, f"the requests of a page of {site}: {allowed}")
        with page.expect_navigation():
            page.click("button")
        here.expect("Welcome" in page.content(), f"a form of {site}: {page.content()}")
    refused = ask(port, "POST", "/echo.Echo/Say", {"Origin": "https://unknown.test"})
    here.expect(refused.status == 403 and b"--gateway-origin" in refused.body, f"a call of another site: {refused}")


def check_health(here: Web, site: Deployment) -> None:
    Path(here.folder, "unhealthy").touch()
    wait("the failing health view", lambda: not site.is_ready(2))
    Path(here.folder, "unhealthy").unlink()
    wait("the recovery", lambda: site.is_ready(2))


def main() -> None:
    with web() as here:
        subprocess.run([sys.executable, HERE / "shop_site.py"], cwd=here.folder, check=True)
        port, pem = free_port(), f"{here.folder}/gateway.pem"
        key = ["-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"]
        run("openssl", "req", "-x509", *key, "-subj", "/CN=test", "-out", pem, "-keyout", f"{pem}.key")
        here.node(
            *("gateway", str(port), "--without-proof", "anonymous", "--gateway-allow", "site/*,chat/*", "--access-log", "access.log"),
            *("--gateway-http", "site=shop.test,chat=chat.test,chat=listed.test,chat=partner.test,chat=unknown.test"),
            *( "--gateway-origin", f"https://listed.test:{port}"),
            *("--gateway-cert", pem, "--gateway-key", f"{pem}.key"),
        )
        deployments = [Deployment(here, "site", lambda number: django(here, number)), Deployment(here, "chat", chat)]
        wait("the instances", lambda: all(it.is_ready(2) for it in deployments))
        check_health(here, deployments[0])
        with sync_playwright() as playwright:
            names = "--host-resolver-rules=MAP *.test 127.0.0.1"
            browser = playwright.chromium.launch(executable_path=shutil.which("chromium"), args=[*BROWSER, names])
            check_deploy(here, browser, port, deployments)
            check_other_sites(here, browser, port)
        lines = [json.loads(line) for line in Path(here.folder, "access.log").read_text().splitlines()]
        statuses = Counter(it["status"] for it in lines if it["route"] == "admin")
        here.expect(set(statuses) == {200, 302}, f"the admin's requests in the access log: {statuses}")


if __name__ == "__main__":
    main()
