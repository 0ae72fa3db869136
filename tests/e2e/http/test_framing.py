"""Checks malformed requests, cut bodies, and the mesh's own headers, on each way to an Express server."""

import re
import socket
import subprocess
from http.client import HTTPException, HTTPResponse

import pytest

from e2e.http.web import Response, Way, Web, ask
from e2e.support.ports import port_of
from e2e.support.waiting import PATIENCE, wait

# This is below every timeout of the mesh, so a response within it did not wait for one.
QUICK_SECONDS = 5
SOON = {"qmesh-timeout-ms": "500"}
CHUNKED = "Transfer-Encoding: chunked\r\n"
# The rest of a request after its Host header, and its status.
MALFORMED = {
    "length, then chunked": (f"Content-Length: 5\r\n{CHUNKED}\r\n0\r\n\r\n", 400),
    "chunked, then length": (f"{CHUNKED}Content-Length: 5\r\n\r\n0\r\n\r\n", 400),
    "both, without a body": (f"{CHUNKED}Content-Length: 5\r\n\r\n", 400),
    "two lengths": ("Content-Length: 1\r\nContent-Length: 2\r\n\r\nab", 400),
    "a signed length": ("Content-Length: +2\r\n\r\nab", 400),
    "chunked twice": (f"{CHUNKED}{CHUNKED}\r\n0\r\n\r\n", 400),
    "another coding": ("Transfer-Encoding: gzip, chunked\r\n\r\n0\r\n\r\n", 400),
    "a space before the colon": ("Transfer-Encoding : chunked\r\n\r\n0\r\n\r\n", 400),
    "a bad chunk size": (f"{CHUNKED}\r\nzz\r\n\r\n", 400),
    "two hosts": ("Host: express.mesh\r\n\r\n", 400),
    "a large head": (f"X-Large: {'x' * 70_000}\r\n\r\n", 431),
    "an endless head": (f"X-Large: {'x' * 1_000_000}", 431),
    "many headers": ("X-Tag: a\r\n" * 2000 + "\r\n", 431),
}


@pytest.fixture(scope="module")
def server(mesh: Web) -> int:
    return mesh.express()


@pytest.fixture(scope="module")
def ways(mesh: Web, server: int) -> dict[str, Way]:
    mesh.member(server, "express")
    return {way.name: way for way in mesh.ways("express")}


@pytest.fixture(params=["to-express", "proxy", "gateway"])
def way(request: pytest.FixtureRequest, ways: dict[str, Way]) -> Way:
    return ways[request.param]


def connect(way: Way) -> socket.socket:
    return socket.create_connection(("127.0.0.1", way.port), QUICK_SECONDS)


def post(path: str, rest: str) -> bytes:
    return f"POST {path} HTTP/1.1\r\nHost: express.mesh\r\n{rest}".encode()


def exchange(client: socket.socket, request: bytes) -> Response:
    client.sendall(request)
    with HTTPResponse(client) as response:
        response.begin()
        return Response(response.status, response.headers, response.read())


def test_malformed(way: Way, server: int) -> None:
    for name, (rest, status) in MALFORMED.items():
        for earlier in (0, 1):
            before = ask(server, "GET", "/state").json()["requests"]
            with connect(way) as client:
                if earlier:
                    exchange(client, post("/echo", "Content-Length: 2\r\n\r\nab"))
                try:
                    seen: object = exchange(client, post("/work", rest)).status
                except (OSError, HTTPException) as error:
                    seen = error
            arrived = ask(server, "GET", "/state").json()["requests"] - before
            assert seen == status and not arrived, f"{way}: {name}, after {earlier} requests: {seen!r}, and the server got {arrived}"


def test_pipelining(way: Way) -> None:
    """The bodies look like ambiguous heads, and must not be taken for such."""
    text = post("/work", MALFORMED["length, then chunked"][0]).decode()
    sized = post("/echo/1", f"Content-Length: {len(text)}\r\n\r\n{text}")
    chunked = post("/echo/2", f"{CHUNKED}\r\n{len(text):X};a=b\r\n{text}\r\n0\r\nX-Sum: 7\r\n\r\n")
    last, large = post("/echo/3", "Connection: close\r\n\r\n"), post("/echo/1", f"Content-Length: 200000\r\n\r\n{'x' * 200_000}")
    for requests, wanted in (
        (sized + chunked + sized + last, "200 /echo/1 200 /echo/2 200 /echo/1 200 /echo/3"),
        (sized + text.encode(), "200 /echo/1 400"),
        (large + text.encode(), "200 /echo/1 400"),
    ):
        with connect(way) as client, client.makefile("rb") as responses:
            client.sendall(requests)
            seen = b" ".join(re.findall(rb"(?<=HTTP/1.1 )\d+|/echo/\d", responses.read())).decode()
        assert seen == wanted, f"{way}: pipelined requests get {seen} instead of {wanted}"


def test_cut_without_chunks(mesh: Web, ways: dict[str, Way]) -> None:
    """In HTTP/1.0, only a reset or a length shows a cut."""
    path = f"{mesh.folder}/http.sock"
    mesh.node("forward", "express", "--port", f"unix://{path}", "--name", "unix").read()
    socks = port_of(mesh.node("forward", "--socks", "0", "--name", "socks").read()["address"])

    def fetch(way: str, target: str) -> bytes:
        request = f"GET {target} HTTP/1.0\r\nHost: express.mesh\r\n\r\n".encode()
        with socket.socket(socket.AF_UNIX if way == "Unix" else socket.AF_INET) as client, client.makefile("rb") as response:
            client.settimeout(PATIENCE)
            client.connect(path if way == "Unix" else ("127.0.0.1", socks if way == "SOCKS" else ways["proxy"].port))
            if way == "CONNECT":
                client.sendall(b"CONNECT express.mesh:80 HTTP/1.1\r\nHost: express.mesh\r\n\r\n")
                while response.readline().strip():
                    pass
            client.sendall(b"\5\1\0\5\1\0\3\x0cexpress.mesh\0\x50" * (way == "SOCKS") + request)
            try:
                return response.read()
            except ConnectionResetError:
                return b"reset"

    for way in ("Unix", "CONNECT", "SOCKS"):
        whole, cut = fetch(way, "/trailers?bytes=300000"), fetch(way, "/cut?bytes=300000")
        assert whole.endswith(b"\r\n\r\n" + b"x" * 300_000), f"{way}: a whole body: {whole[:300]!r}"
        assert b" 502 " in cut[:20] if way == "Unix" else cut == b"reset", f"{way}: a cut body: {cut[:300]!r}"
    long = fetch("Unix", "/trailers?bytes=2000000")
    assert b"proxy_http_version" in long, f"Unix: a long body: {long[:300]!r}"


def check_cut_upload(way: Way, server: int, name: str, rest: str) -> None:
    def state() -> object:
        return ask(server, "GET", "/state").json()["uploads"].get(way.name + name)

    with connect(way) as client:
        client.sendall(post(f"/echo?id={way.name}{name}", rest))
        wait(f"{way}: the start of the {name} upload", state)
    wait(f"{way}: the end of the {name} upload", lambda: state() != "open")
    assert state() == "cut", f"{way}: a cut {name} upload looks complete"


def test_cut_uploads(way: Way, server: int) -> None:
    check_cut_upload(way, server, "sized", f"Content-Length: 400000\r\n\r\n{'x' * 200_000}")
    check_cut_upload(way, server, "chunked", f"{CHUNKED}\r\n5\r\nhello\r\n")


def test_cut_downloads(way: Way) -> None:
    # curl's exit codes for an HTTP/2 error, a partial body, status 502, a reset connection and a reset stream.
    errors = (16, 18, 22, 56, 92)
    for version in ("1.0", "1.1", "h2c"):
        for query in ("bytes=10", "bytes=10&length=20", "bytes=300000", "bytes=300000&length=400000"):
            done = subprocess.run(way.curl(f"/cut?{query}", version, "--fail"), capture_output=True)
            is_cut = done.returncode in errors and (done.returncode != 22 or b"502" in done.stderr)
            assert is_cut, f"{way}, {version}: /cut?{query} ends with {done.returncode} {done.stderr!r}"


def test_headers(way: Way) -> None:
    forged = "".join(f"{name}: forged\r\n" for name in ("qmesh-caller", "QMESH-Caller", "qmesh_caller", "qmesh-on-behalf-of"))
    late = ("X-Forwarded-For", "X-Real-IP", "X-HTTP-Method-Override")
    trailers = "X-Sum: 7\r\n" + forged + "".join(f"{name}: forged\r\n" for name in late)
    rest = f"{forged}Connection: qmesh-caller, x-hop\r\nX-Hop: forged\r\nTrailer: x-sum, qmesh-caller, {', '.join(late)}\r\n"
    rest += f"{CHUNKED}\r\n1\r\na\r\n0\r\n{trailers}\r\n"
    with connect(way) as client:
        seen = exchange(client, post("/echo", rest)).json()
    assert "forged" not in str(seen) and seen["headers"]["qmesh-caller"] == [f"node/{way.name}"], f"{way}: the caller: {seen}"
    assert seen["headers"].get("qmesh-on-behalf-of") == (["client/anonymous"] if way.name == "gateway" else None), f"{way}: the client: {seen}"
    assert seen["trailers"] == {"x-sum": "7"}, f"{way}: the request's trailers: {seen}"
    with connect(way) as client:
        assert exchange(client, post("/echo", "X-Tag: a\r\n" * 500 + "\r\n")).status == 200, f"{way}: 500 headers are refused"
    if way.name == "gateway":
        seen = ask(way.port, "GET", "/express/echo?a=1").json()
        assert seen["url"] == "/echo?a=1" and seen["headers"]["x-forwarded-prefix"] == ["/express"], f"below a prefix: {seen}"
    else:
        seen = way.ask("GET", "/echo", {"Authorization": "Bearer own"}).json()
        assert seen["headers"].get("authorization") == ["Bearer own"], f"{way}: the application's token: {seen}"


def check_outcome(way: Way, response: Response, status: int, *outcomes: str | None) -> None:
    outcome = response.headers["qmesh-outcome"]
    assert response.status == status and outcome in outcomes, f"{way}: {response.status} {outcome} instead of {status} {outcomes}: {response.body!r}"


def test_outcomes(way: Way) -> None:
    check_outcome(way, way.ask("GET", "/forged"), 503, None)
    check_outcome(way, way.ask("POST", "/drop"), 502, "unknown")
    check_outcome(way, way.ask("POST", "/hang", SOON), 504, "unknown")


def test_the_proxy_refuses_other_hosts(ways: dict[str, Way], server: int) -> None:
    proxy = ways["proxy"]
    check_outcome(proxy, ask(proxy.port, "GET", f"http://127.0.0.1:{server}/"), 403, "not_sent")


def test_outcomes_without_a_server() -> None:
    with Web() as mesh:
        server = mesh.express()
        process = mesh.running[-1]
        mesh.member(server, "express")
        ways = mesh.ways("express")
        process.kill()
        process.wait()
        for way in ways:
            check_outcome(way, way.ask("POST", "/echo", SOON), 503, "not_sent", "not_executed")
