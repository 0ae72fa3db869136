"""Checks routes from FastAPI's document, servers with TLS, nginx in front, sessions by address, gRPC's deadline, other hosts and the access log."""

import json
import subprocess
from collections import Counter
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

import grpc
import pytest

from e2e.http.web import Web, ask
from e2e.support.ports import free_port
from e2e.support.processes import python, run
from e2e.support.waiting import PATIENCE, wait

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


def refusal(mesh: Web, *words: str) -> str:
    done = mesh.attempt(*words, timeout=PATIENCE)
    return done.stdout + done.stderr if done.returncode == 2 else f"exit code {done.returncode}"


def lines(mesh: Web, name: str) -> list[dict[str, object]]:
    return [json.loads(line) for line in Path(mesh.folder, name).read_text().splitlines()]


def test_openapi(mesh: Web) -> None:
    Path(mesh.folder, "orders.py").write_text(ORDERS)
    server, gateway = free_port(), free_port()
    uvicorn = [*python("uvicorn"), "orders:app", "--port", str(server)]
    mesh.member(server, "orders", "--openapi", "/openapi.json", "--route", "admin=/admin/*", "--access-log", "server.log.json", "--", *uvicorn)
    node = mesh.running[-1]
    mesh.node("gateway", str(gateway), "--without-proof", "anonymous", "--gateway-http", "orders=/shop", "--gateway-allow", "orders/get_order")
    wait("the route", lambda: ask(gateway, "GET", "/shop/orders/7?key=secret").status == 200)
    for path in ("/admin/users", "/orders/..%2Fadmin%2Fusers", "/docs"):
        assert ask(gateway, "GET", f"/shop{path}").status == 403, f"the gateway lets {path} pass"
    Path(mesh.folder, "policy.toml").write_text('deny = [{ callers = "*", calls = "orders/admin" }]')
    mesh.run("policy", "apply", f"{mesh.folder}/policy.toml")
    port = mesh.forward("orders", "--name", "to-orders")
    statuses = [ask(port, "GET", path).status for path in ("/orders/7", "/docs", "/admin/users", "/%61dmin/users")]
    assert statuses == [200, 200, 403, 403], f"under the policy: {statuses}"
    traces = json.dumps(mesh.query("trace", "--all", "--service", "orders"))
    assert "get:get_order" in traces, f"the traces lack the route: {traces}"
    assert "get:get_order" in json.dumps(mesh.query("services", "orders")), "the routes are not listed"
    wrong = refusal(mesh, "expose", f"http://127.0.0.1:{server}", "--as", "other", "--openapi", "/missing.json")
    assert "404" in wrong and "--openapi-file" in wrong, f"a missing document: {wrong}"
    node.terminate()
    node.wait(PATIENCE)
    logged = [(it["route"], it["path"], it["status"], it["caller"], it["client"]) for it in lines(mesh, "server.log.json")]
    wanted = [("get_order", "/orders/7", 200, "client/anonymous", "127.0.0.1"), (None, "/docs", 200, "node/to-orders", None)]
    assert all(line in logged for line in wanted), f"the access log: {logged}"


def test_drain(mesh: Web) -> None:
    """Each instance is the last one with its routes."""
    servers = [mesh.express(), mesh.express()]
    for server in servers:
        mesh.member(server, "changing", "--route", f"r{server}=/echo")
    wait("both instances", lambda: any(it["name"] == "changing" and len(it["nodes"]) == 2 for it in mesh.query("services")))
    mesh.run("drain", f"changing-{servers[0]}")


def test_listed_cause() -> None:
    """This needs a mesh of its own, since access rules withhold causes."""
    with Web() as mesh:
        mesh.member(mesh.express(), "web")
        ask(mesh.forward("web"), "GET", "/broken")
        table = [str(mesh.qmesh), "trace", "--service", "web", "--data-dir", str(mesh.data_dir)]
        wait("the cause in the list of traces", lambda: "GET /broken: 500" in run(*table))


def test_tls(mesh: Web) -> None:
    key = ["openssl", "req", "-x509", "-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes"]
    ca, pem = f"{mesh.folder}/ca.pem", f"{mesh.folder}/server"
    run(*key, "-subj", "/CN=ca", "-out", ca, "-keyout", f"{ca}.key")
    leaf = ["-addext", "subjectAltName=DNS:api.test", "-addext", "basicConstraints=CA:FALSE", "-CA", ca, "-CAkey", f"{ca}.key"]
    run(*key, "-subj", "/CN=api", "-out", f"{pem}.pem", "-keyout", f"{pem}.key", *leaf)
    server = free_port()
    mesh.server("secure", server, "node", "-e", SECURE, str(server))
    for scheme, version in (("https", "1.1"), ("h2", "2.0")):
        mesh.member(server, scheme, "--server-ca", ca, "--server-name", "api.test", "--host-header", "api.test", scheme=scheme)
        body = ask(mesh.forward(scheme, "--name", f"to-{scheme}"), "GET", "/").body
        assert body == f"{version} api.test".encode(), f"{scheme}: {body!r}"
    mesh.member(server, "unverified", "--server-name", "api.test", scheme="https")
    wait("the finding", lambda: "certificate" in json.dumps(mesh.query("doctor")))
    mesh.running[-1].terminate()


@pytest.fixture(scope="module")
def echo(mesh: Web) -> None:
    """Two instances of a service with sessions by address, and the file echo.yaml."""
    Path(mesh.folder, "echo.yaml").write_text(DOCUMENT)
    for _ in range(2):
        mesh.member(mesh.express(), "echo", "--sticky", "address", "--openapi-file", "echo.yaml")


@pytest.mark.usefixtures("echo")
def test_proxies(mesh: Web) -> None:
    """Only 127.0.0.2 is trusted. Each client's address stays at one server."""
    port = free_port()
    published = ["--gateway-http", "echo=/app", "--gateway-allow", "echo/*"]
    mesh.node("gateway", str(port), "--without-proof", "anonymous", *published, "--gateway-trusted-proxy", "127.0.0.2/32")
    wait("the service", lambda: ask(port, "GET", "/app/").status == 200)

    def through(proxy: str, client: str, path: str, *options: str) -> str:
        headers = ["-H", f"X-Forwarded-For: 192.0.2.66, {client}", "-H", "X-Forwarded-Proto: https"]
        return run("curl", "-sSf", "--noproxy", "*", "--interface", proxy, *headers, *options, f"http://127.0.0.1:{port}/app{path}")

    for proxy, wanted in (("127.0.0.2", [["192.0.2.1"], ["https"]]), ("127.0.0.3", [["127.0.0.3"], ["http"]])):
        headers = json.loads(through(proxy, "192.0.2.1", "/echo/ada"))["headers"]
        assert [headers["x-forwarded-for"], headers["x-forwarded-proto"]] == wanted, f"from {proxy}: {headers}"
    assert "get:greet" in json.dumps(mesh.query("trace", "--all", "--service", "echo")), "the YAML document has given no route"
    processes = [{through("127.0.0.2", f"192.0.2.{client}", "/work", "-w", "%header{x-process}") for _ in range(4)} for client in range(16)]
    assert Counter(map(len, processes)) == {1: 16} and len(set().union(*processes)) == 2, f"by address: {processes}"


@pytest.mark.usefixtures("echo")
def test_client_certificate(mesh: Web) -> None:
    """A browser presents its certificate for any page, so other sites stay restricted."""
    port, listed = free_port(), "https://listed.test"
    mesh.run("ca", "issue", "ada", "--client")
    mesh.node("gateway", str(port), "--gateway-http", "echo=/app", "--gateway-allow", "echo/*", "--gateway-origin", listed)
    certificate = ["--cert", f"{mesh.folder}/ada/ada.pem", "--key", f"{mesh.folder}/ada/ada.key.pem"]
    curl = ["curl", "-sk", "--noproxy", "*", *certificate, "-o", "/dev/null", "-w", "%{http_code}", f"https://127.0.0.1:{port}/app/"]
    wait("the service", lambda: run(*curl) == "200")
    pages = ["Origin: https://other.test", "Referer: https://other.test/", f"Referer: {listed}.example/", f"Origin: {listed}", f"Referer: {listed}/"]
    statuses = [run(*curl, "-H", "Sec-Fetch-Site: cross-site", "-H", page) for page in pages]
    assert statuses == ["403", "403", "403", "200", "200"], f"other sites with a client certificate: {statuses}"


def test_grpc(mesh: Web) -> None:
    """The mesh's own failures are gRPC statuses, so that a call that may have run does not look like UNAVAILABLE."""
    mesh.member(mesh.express("h2c"), "rpc", scheme="h2c")
    with grpc.insecure_channel(f"127.0.0.1:{mesh.forward('rpc', '--name', 'to-rpc')}", [("grpc.enable_http_proxy", 0)]) as channel:
        hang: grpc.UnaryUnaryMultiCallable[bytes, bytes] = channel.unary_unary("/hang")
        with pytest.raises(grpc.RpcError) as error:
            hang(b"", timeout=PATIENCE, metadata=(("qmesh-timeout-ms", "300"),))
        assert error.value.code() == grpc.StatusCode.DEADLINE_EXCEEDED


@pytest.mark.usefixtures("echo")
def test_other_hosts(mesh: Web) -> None:
    server, closed, passing = mesh.express(), free_port(), free_port()
    mesh.node("forward", "--http-proxy", str(closed), "--name", "closed").read()
    mesh.node("forward", "--http-proxy", str(passing), "--name", "passing", "--pass-through", "--access-log", "proxy.log.json").read()

    def status(proxy: int, url: str, *options: str) -> str:
        command = ["curl", "-s", "--noproxy", "", "--proxy", f"127.0.0.1:{proxy}", "-o", "/dev/null", "-w", "%{http_code}", *options, url]
        return subprocess.run(command, capture_output=True, text=True, timeout=PATIENCE).stdout

    url = f"http://127.0.0.1:{server}/echo"
    requests = [(closed, url), (passing, url), (passing, url, "--proxytunnel"), (passing, url, "-d", "x" * 100_000), (passing, "http://echo.mesh/")]
    with ThreadPoolExecutor() as pool:
        statuses = list(pool.map(lambda request: status(*request), requests))
    assert statuses == ["403", "200", "200", "200", "200"], f"other hosts: {statuses}"
    direct = ask(passing, "GET", "/echo", {"Host": f"127.0.0.1:{server}"})
    assert direct.status == 403, f"a page's request passes through: {direct}"
    wait("the access log", lambda: len(lines(mesh, "proxy.log.json")) == 5)


@pytest.mark.usefixtures("echo")
def test_refusals(mesh: Web) -> None:
    for flags, advice in {
        "tcp://127.0.0.1:1 --sticky cookie": "applies only to HTTP",
        "http://127.0.0.1:1 --route Admin=/admin": "lowercase",
        "http://127.0.0.1:1 --fail-on 700": "from 200 to 599",
        "http://127.0.0.1:1 --health-host shop.test": "--health PATH",
        "http://127.0.0.1:1 --server-name shop.test": "has no TLS",
        "http://127.0.0.1:1 --routes echo.yaml": "echo.yaml",
        "http://127.0.0.1:1 --access-log missing/log": "cannot be opened",
    }.items():
        said = refusal(mesh, "expose", *flags.split(), "--as", "wrong")
        assert advice in said, f"{flags}: {said}"
