#!/usr/bin/env python3
"""Checks routes from FastAPI's document, servers with TLS, nginx in front, sessions by address, gRPC's deadline, other hosts and the access log.

    servers.py QMESH
"""

import json
import subprocess
import sys
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import grpc
from web import PATIENCE, Web, ask, free_port, run, wait, web

ORDERS = """
from fastapi import FastAPI
app = FastAPI()
app.get("/orders/{number}", operation_id="getOrder")(lambda number: number)
app.get("/admin/users")(lambda: ["ada"])
"""
DOCUMENT = """
openapi: 3.1.0
servers: [{url: /echo}]
paths:
  /{name}:
    get: {operationId: greet, responses: {200: {description: ok}}}
"""
# Serves HTTP/1.1 and HTTP/2 with TLS.
SECURE = """
const read = require("node:fs").readFileSync;
require("node:http2").createSecureServer({ cert: read("server.pem"), key: read("server.key"), allowHTTP1: true }, (request, response) => {
  response.end(`${request.httpVersion} ${request.headers.host ?? request.authority}`);
}).listen(process.argv[1], "127.0.0.1");
"""


def refusal(here: Web, *words: str) -> str:
    done = subprocess.run(here.command(*words), capture_output=True, text=True, timeout=PATIENCE, cwd=here.folder)
    return done.stdout + done.stderr if done.returncode == 2 else f"exit code {done.returncode}"


def lines(here: Web, name: str) -> list[dict[str, object]]:
    return [json.loads(line) for line in Path(here.folder, name).read_text().splitlines()]


def check_openapi(here: Web) -> None:
    Path(here.folder, "orders.py").write_text(ORDERS)
    server, gateway = free_port(), free_port()
    uvicorn = [sys.executable, "-m", "uvicorn", "orders:app", "--port", str(server)]
    here.member(server, "orders", "--openapi", "/openapi.json", "--route", "admin=/admin/*", "--access-log", "server.log.json", "--", *uvicorn)
    node = here.running[-1]
    here.node("gateway", str(gateway), "--without-proof", "anonymous", "--gateway-http", "orders=/shop", "--gateway-allow", "orders/get_order")
    wait("the route", lambda: ask(gateway, "GET", "/shop/orders/7?key=secret").status == 200)
    for path in ("/admin/users", "/orders/..%2Fadmin%2Fusers", "/docs"):
        here.expect(ask(gateway, "GET", f"/shop{path}").status == 403, f"the gateway lets {path} pass")
    Path(here.folder, "policy.toml").write_text('deny = [{ callers = "*", calls = "orders/admin" }]')
    run(*here.command("policy", "apply", f"{here.folder}/policy.toml"))
    port = here.forward("orders", "--name", "to-orders")
    statuses = [ask(port, "GET", path).status for path in ("/orders/7", "/docs", "/admin/users", "/%61dmin/users")]
    here.expect(statuses == [200, 200, 403, 403], f"under the policy: {statuses}")
    traces = json.dumps(here.query("trace", "--all", "--service", "orders"))
    here.expect("get:get_order" in traces, f"the traces lack the route: {traces}")
    here.expect("get:get_order" in json.dumps(here.query("services", "orders")), "the routes are not listed")
    wrong = refusal(here, "expose", f"http://127.0.0.1:{server}", "--as", "other", "--openapi", "/missing.json")
    here.expect("404" in wrong and "--openapi-file" in wrong, f"a missing document: {wrong}")
    node.terminate()
    node.wait(PATIENCE)
    logged = [(it["route"], it["path"], it["status"], it["caller"], it["client"]) for it in lines(here, "server.log.json")]
    wanted = [("get_order", "/orders/7", 200, "client/anonymous", "127.0.0.1"), (None, "/docs", 200, "node/to-orders", None)]
    here.expect(all(line in logged for line in wanted), f"the access log: {logged}")


def check_drain(here: Web) -> None:
    """Each instance is the last one with its routes."""
    servers = [here.express(), here.express()]
    for server in servers:
        here.member(server, "changing", "--route", f"r{server}=/echo")
    wait("both instances", lambda: any(it["name"] == "changing" and len(it["nodes"]) == 2 for it in here.query("services")))
    run(*here.command("drain", f"changing-{servers[0]}"))


def check_tls(here: Web) -> None:
    key = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"]
    ca, pem = f"{here.folder}/ca.pem", f"{here.folder}/server"
    run(*key, "-subj", "/CN=ca", "-out", ca, "-keyout", f"{ca}.key")
    leaf = ["-addext", "subjectAltName=DNS:api.test", "-addext", "basicConstraints=CA:FALSE", "-CA", ca, "-CAkey", f"{ca}.key"]
    run(*key, "-subj", "/CN=api", "-out", f"{pem}.pem", "-keyout", f"{pem}.key", *leaf)
    server = free_port()
    here.server("secure", server, "node", "-e", SECURE, str(server))
    for scheme, version in (("https", "1.1"), ("h2", "2.0")):
        here.member(server, scheme, "--server-ca", ca, "--server-name", "api.test", "--host-header", "api.test", scheme=scheme)
        body = ask(here.forward(scheme, "--name", f"to-{scheme}"), "GET", "/").body
        here.expect(body == f"{version} api.test".encode(), f"{scheme}: {body!r}")
    here.member(server, "unverified", "--server-name", "api.test", scheme="https")
    wait("the finding", lambda: "certificate" in json.dumps(here.query("doctor")))
    here.running[-1].terminate()


def check_proxies(here: Web) -> None:
    """Only 127.0.0.2 is trusted. Each client's address stays at one server."""
    Path(here.folder, "echo.yaml").write_text(DOCUMENT)
    for _ in range(2):
        here.member(here.express(), "echo", "--sticky", "address", "--openapi-file", "echo.yaml")
    port = free_port()
    published = ["--gateway-http", "echo=/app", "--gateway-allow", "echo/*"]
    here.node("gateway", str(port), "--without-proof", "anonymous", *published, "--gateway-trusted-proxy", "127.0.0.2/32")
    wait("the service", lambda: ask(port, "GET", "/app/").status == 200)

    def through(proxy: str, client: str, path: str, *options: str) -> str:
        headers = ["-H", f"X-Forwarded-For: 192.0.2.66, {client}", "-H", "X-Forwarded-Proto: https"]
        return run("curl", "-sSf", "--noproxy", "*", "--interface", proxy, *headers, *options, f"http://127.0.0.1:{port}/app{path}")

    for proxy, wanted in (("127.0.0.2", [["192.0.2.1"], ["https"]]), ("127.0.0.3", [["127.0.0.3"], ["http"]])):
        headers = json.loads(through(proxy, "192.0.2.1", "/echo/ada"))["headers"]
        here.expect([headers["x-forwarded-for"], headers["x-forwarded-proto"]] == wanted, f"from {proxy}: {headers}")
    here.expect("get:greet" in json.dumps(here.query("trace", "--all", "--service", "echo")), "the YAML document has given no route")
    processes = [{through("127.0.0.2", f"192.0.2.{client}", "/work", "-w", "%header{x-process}") for _ in range(4)} for client in range(16)]
    here.expect(Counter(map(len, processes)) == {1: 16} and len(set().union(*processes)) == 2, f"by address: {processes}")


def check_listed_cause(here: Web) -> None:
    ask(here.forward("changing", "--name", "to-changing"), "GET", "/broken")
    table = [here.qmesh, "trace", "--service", "changing", "--data-dir", f"{here.folder}/mesh"]
    wait("the cause in the list of traces", lambda: "GET /broken: 500" in run(*table))


def check_client_certificate(here: Web) -> None:
    """A browser presents its certificate for any page, so other sites stay restricted."""
    port, listed = free_port(), "https://listed.test"
    subprocess.run(here.command("ca", "issue", "ada", "--client"), cwd=here.folder, check=True, capture_output=True)
    here.node("gateway", str(port), "--gateway-http", "echo=/app", "--gateway-allow", "echo/*", "--gateway-origin", listed)
    curl = ["curl", "-sk", "--noproxy", "*", "--cert", f"{here.folder}/ada/ada.pem", "-o", "/dev/null", "-w", "%{http_code}", f"https://127.0.0.1:{port}/app/"]
    wait("the service", lambda: run(*curl) == "200")
    pages = ["Origin: https://other.test", "Referer: https://other.test/", f"Referer: {listed}.example/", f"Origin: {listed}", f"Referer: {listed}/"]
    statuses = [run(*curl, "-H", "Sec-Fetch-Site: cross-site", "-H", page) for page in pages]
    here.expect(statuses == ["403", "403", "403", "200", "200"], f"other sites with a client certificate: {statuses}")


def check_grpc(here: Web) -> None:
    """The mesh's own failures are gRPC statuses, so that a call that may have run does not look like UNAVAILABLE."""
    here.member(here.express("h2c"), "rpc", scheme="h2c")
    with grpc.insecure_channel(f"127.0.0.1:{here.forward('rpc', '--name', 'to-rpc')}", [("grpc.enable_http_proxy", 0)]) as channel:
        hang: grpc.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary("/hang")
        try:
            hang(b"", timeout=PATIENCE, metadata=(("qmesh-timeout-ms", "300"),))
            here.expect(False, "a call without a response succeeds")
        except grpc.RpcError as error:
            here.expect(error.code() == grpc.StatusCode.DEADLINE_EXCEEDED, f"a timeout is {error.code()}")


def check_other_hosts(here: Web) -> None:
    server, closed, passing = here.express(), free_port(), free_port()
    here.node("forward", "--http-proxy", str(closed), "--name", "closed")
    here.node("forward", "--http-proxy", str(passing), "--name", "passing", "--pass-through", "--access-log", "proxy.log.json")

    def status(proxy: int, url: str, *options: str) -> str:
        command = ["curl", "-s", "--noproxy", "", "--proxy", f"127.0.0.1:{proxy}", "-o", "/dev/null", "-w", "%{http_code}", *options, url]
        return subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE).stdout

    url = f"http://127.0.0.1:{server}/echo"
    requests = [(closed, url), (passing, url), (passing, url, "--proxytunnel"), (passing, url, "-d", "x" * 100_000), (passing, "http://echo.mesh/")]
    with ThreadPoolExecutor() as pool:
        statuses = list(pool.map(lambda request: status(*request), requests))
    here.expect(statuses == ["403", "200", "200", "200", "200"], f"other hosts: {statuses}")
    direct = ask(passing, "GET", "/echo", {"Host": f"127.0.0.1:{server}"})
    here.expect(direct.status == 403, f"a page's request passes through: {direct}")
    wait("the access log", lambda: len(lines(here, "proxy.log.json")) == 5)


def check_refusals(here: Web) -> None:
    for flags, advice in {
        "tcp://127.0.0.1:1 --sticky cookie": "applies only to HTTP",
        "http://127.0.0.1:1 --route Admin=/admin": "lowercase",
        "http://127.0.0.1:1 --fail-on 700": "from 200 to 599",
        "http://127.0.0.1:1 --health-host shop.test": "--health PATH",
        "http://127.0.0.1:1 --server-name shop.test": "has no TLS",
        "http://127.0.0.1:1 --routes echo.yaml": "echo.yaml",
        "http://127.0.0.1:1 --access-log missing/log": "cannot be opened",
    }.items():
        said = refusal(here, "expose", *flags.split(), "--as", "wrong")
        here.expect(advice in said, f"{flags}: {said}")


def main() -> None:
    with web() as here:
        check_openapi(here)
        check_drain(here)
        check_listed_cause(here)
        check_tls(here)
        check_proxies(here)
        check_client_certificate(here)
        check_grpc(here)
        check_other_hosts(here)
        check_refusals(here)


if __name__ == "__main__":
    main()
