"""A gateway behind nginx with its default settings, probes from another host, and a node in an IPv6 cluster.

This needs root, iproute2, curl, openssl and nginx. Each test runs in a network namespace whose only interface is loopback.
"""

import re
import select
import socket
import subprocess
import time
from functools import partial
from pathlib import Path

import grpc
import pytest
from grpc_health.v1 import health_pb2, health_pb2_grpc

from e2e.gateway.grpc_stubs import failure
from e2e.gateway.servers import GatewayMesh, Server, attempt, listening, run
from e2e.gateway.shop import EVERYTHING, issue_ops
from e2e.gateway.sockets import GraphQlSocket
from e2e.support.paths import ROOT
from e2e.support.ports import free_port
from e2e.support.waiting import PATIENCE, wait

# grpcio's own threads would not enter the namespace of `private_network`.
pytestmark = [pytest.mark.isolated, pytest.mark.usefixtures("without_proxies", "addresses")]

# Addresses of the namespace that are not loopback addresses, so that the gateway sees another host.
POD, POD_V6 = "192.0.2.1", "2001:db8::1"
TOKEN = "0123456789abcdef"
BEARER = ("--oauth2-bearer", TOKEN)


@pytest.fixture
def addresses() -> None:
    for address in (POD, POD_V6):
        run("ip", "address", "add", address, "dev", "lo")


@pytest.fixture
def server(mesh: GatewayMesh) -> Server:
    port = free_port()
    tokens = mesh.file("tokens", f"billing {TOKEN}\n")
    flags = ("--gateway", f"0.0.0.0:{port}", *EVERYTHING, "--tokens", tokens)
    return listening(mesh.spawn(*flags, program="examples/gateway"), port)


def curl(*options: str) -> str:
    return run("curl", "--silent", "--show-error", *options)


def succeeds(command: list[str]) -> bool:
    return attempt(*command).returncode == 0


def grpc_call(address: str, method: str) -> list[bytes]:
    """Calls a method of the cart without arguments, and returns the encoded responses."""
    with grpc.insecure_channel(address) as channel:
        call = channel.unary_stream(f"/shop.Cart/{method}", bytes, bytes)
        return list(call(b"", PATIENCE, (("authorization", f"Bearer {TOKEN}"),)))


def test_probes_need_neither_tls_nor_a_token_and_calls_need_both(server: Server) -> None:
    pod = f"{POD}:{server.port}"
    for scheme in ("http", "https"):
        assert curl("--insecure", "--fail", "-H", "Host: shop.svc", f"{scheme}://{pod}/qmesh/health") == "SERVING\n", f"a probe by {scheme}"
    with grpc.insecure_channel(pod) as channel:
        answer = health_pb2_grpc.HealthStub(channel).Check(health_pb2.HealthCheckRequest(), timeout=PATIENCE)
        assert answer.status == health_pb2.HealthCheckResponse.SERVING, "a gRPC probe"
    assert "use https://" in failure(lambda: grpc_call(pod, "Total")).details(), "a gRPC call in plaintext"
    assert "use https://" in curl(*BEARER, "--json", "{}", f"http://{pod}/shop.Cart/Whoami"), "an HTTP call in plaintext"


def test_nginx_passes_http_streams_grpc_and_websockets_over_tls(mesh: GatewayMesh, server: Server) -> None:
    web, rpc, target = free_port(), free_port(), f"{POD}:{server.port}"
    upgrade = "proxy_http_version 1.1; proxy_set_header Upgrade $http_upgrade; proxy_set_header Connection upgrade;"
    locations = f"location / {{ proxy_pass https://{target}; }} location = /graphql {{ proxy_pass https://{target}; {upgrade} }}"
    sites = f"server {{ listen {web}; {locations} }} server {{ listen {rpc} http2; location / {{ grpc_pass grpcs://{target}; }} }}"
    Path(mesh.folder, "nginx.conf").write_text(f"daemon off; master_process off; pid nginx.pid; events {{}} http {{ access_log off; {sites} }}")
    front = listening(mesh.start("nginx", "nginx", "-p", mesh.folder, "-c", "nginx.conf", "-e", "stderr"), web)

    page = ("-H", "Origin: https://shop.example", "-H", "Sec-Fetch-Site: same-origin")
    assert curl(*BEARER, *page, "--json", "{}", f"{front.url}/shop.Cart/Whoami") == '"client/billing"', "a page's call"
    items = curl(*BEARER, "--json", '{"to":2,"every_ms":0}', f"{front.url}/shop.Cart/Count")
    assert items.split() == ['{"item":1}', '{"item":2}', '{"end":true}'], "a stream"
    assert curl(*BEARER, "--fail", f"{front.url}/shop.Cart/Items?encoding=json&message=%7B%7D") == "{}", "Connect's GET"
    curl(*BEARER, "--fail", "--json", '{"item":{"id":7,"name":"pear","cents":1}}', f"{front.url}/shop.Cart/AddItem")
    for method, expected in (("Whoami", b"client/billing"), ("List", b"pear")):
        assert [expected in response for response in grpc_call(f"127.0.0.1:{rpc}", method)] == [True], f"{method} by gRPC"
    session = GraphQlSocket(web, TOKEN)
    session.send({"type": "subscribe", "id": "1", "payload": {"query": "{__typename}"}})
    assert session.receive()["payload"] == {"data": {"__typename": "Query"}}, "a WebSocket"


def test_a_client_certificate_works_with_tls_1_2(mesh: GatewayMesh, server: Server) -> None:
    issue_ops(mesh)
    own = ("--insecure", "--tls-max", "1.2", "--cert", f"{mesh.folder}/ops/ops.pem", "--key", f"{mesh.folder}/ops/ops.key.pem")
    assert curl(*own, "--json", "{}", f"https://{server.address}/shop.Cart/Whoami") == '"client/ops"', "a client certificate"


def test_a_flag_closes_idle_connections(mesh: GatewayMesh) -> None:
    server = mesh.gateway(*EVERYTHING, "--gateway-idle", "1s")
    with socket.create_connection(("127.0.0.1", server.port), PATIENCE) as connection:
        started = time.monotonic()
        connection.sendall(b"GET /qmesh/health HTTP/1.1\r\nHost: balancer\r\n\r\n")
        assert (connection.makefile("rb").read()[-8:], time.monotonic() - started >= 1) == (b"SERVING\n", True), "the connection closes, but not early"


@pytest.mark.usefixtures("server")
def test_wss_tries_the_proxy_unless_the_host_is_excepted_and_then_a_direct_connection(mesh: GatewayMesh) -> None:
    """A node dials `wss` while `HTTPS_PROXY` names a proxy that closes every connection."""
    qmesh, port, web = mesh.qmesh, free_port(), f"{mesh.folder}/web.pem"
    extensions = ("-addext", f"subjectAltName=IP:{POD}", "-addext", "basicConstraints=CA:FALSE")
    run("openssl", "req", "-x509", "-newkey", "ed25519", "-nodes", "-keyout", web, "-out", web, "-subj", "/CN=web", *extensions)

    def start(name: str, *words: str, variables: tuple[str, ...] = ()) -> subprocess.Popen[bytes]:
        # With a common data directory, the nodes would use their Unix sockets.
        mesh.run("ca", "issue", name, "--out", mesh.folder / name, timeout=PATIENCE)
        return mesh.start(name, "env", *variables, qmesh, "serve", "echo.Echo", f"--cert={name}/{name}.pem", f"--data-dir={name}/data", *words)

    def has_met(name: str) -> bool:
        return name in run(qmesh, "nodes", f"--node=tcp://{POD}:{port}", "--data-dir", mesh.data_dir)

    listening(start("cellar", f"--listen=tcp://0.0.0.0:{port}", f"--advertise=wss://{POD}:{port}", f"--web-cert={web}"), port)
    for name, exceptions in (("proxied", "other.example"), ("excepted", "192.0.2.0/24")):
        with socket.create_server(("127.0.0.1", 0)) as proxy:
            variables = (f"HTTPS_PROXY=127.0.0.1:{proxy.getsockname()[1]}", f"NO_PROXY={exceptions}")
            start(name, f"--seed=wss://{POD}:{port}", f"--web-authority={web}", variables=variables)
            if name == "proxied":
                proxy.settimeout(PATIENCE)
                with proxy.accept()[0] as connection:
                    assert connection.recv(1000).split()[:2] == [b"CONNECT", f"{POD}:{port}".encode()], "the request to the proxy"
            wait(f"a direct session of {name}", partial(has_met, name))
            assert name != "excepted" or not select.select([proxy], [], [], 0)[0], "the proxy is used despite NO_PROXY"


def test_the_ipv6_addresses_of_the_manifests_serve_peers_and_probes(mesh: GatewayMesh) -> None:
    """Runs a node with the addresses that the manifests give for IPv6, and probes it at both families."""
    for name in ("qmesh", "mailboxes"):
        [flags] = re.findall(r"# In an IPv6 cluster: (\S+) and (\S+)\.\n", (ROOT / f"examples/deploy/kubernetes/{name}.yaml").read_text())
        node = mesh.spawn("serve", "echo.Echo", "--name", name, *(flag.replace("$(ADDRESS)", POD_V6) for flag in flags))
        for host in ("127.0.0.1", f"[{POD_V6}]"):
            probe = mesh.command("nodes", f"--node=quic://{host}:4433", "-o", "json")
            wait(f"a probe at {host}", partial(succeeds, probe))
        assert f"quic://[{POD_V6}]:4433" in run(*probe), "the advertised address"
        node.terminate()
        node.wait(PATIENCE)
