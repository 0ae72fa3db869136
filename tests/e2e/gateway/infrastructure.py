#!/usr/bin/env python3
"""A gateway behind nginx with its default settings, probes from another host, and a node in an IPv6 cluster.

    infrastructure.py BUILT

BUILT is the directory with `qmesh` and `examples/gateway`. This needs root, iproute2, curl, openssl and nginx. Everything runs in a network namespace
whose only interface is loopback.
"""

import os
import re
import select
import socket
import subprocess
import sys
import time
from functools import partial
from pathlib import Path

import grpc
from callers import EVERYTHING, run
from grpc_health.v1 import health_pb2, health_pb2_grpc
from grpc_stubs import failure
from servers import PATIENCE, Server, Servers, agree, free_port, servers, wait
from sockets import GraphQlSocket

INSIDE = "--inside"
ROOT = Path(__file__).resolve().parents[2]
# Addresses of the namespace that are not loopback addresses, so that the gateway sees another host.
POD, POD_V6 = "192.0.2.1", "2001:db8::1"
TOKEN = "0123456789abcdef"
BEARER = ("--oauth2-bearer", TOKEN)


def curl(*options: str) -> str:
    return run("curl", "--silent", "--show-error", *options)


def succeeds(command: list[str]) -> bool:
    return subprocess.run(command, capture_output=True, timeout=PATIENCE).returncode == 0


def grpc_call(address: str, method: str) -> list[bytes]:
    """Calls a method of the cart without arguments, and returns the encoded responses."""
    with grpc.insecure_channel(address) as channel:
        call = channel.unary_stream(f"/shop.Cart/{method}", bytes, bytes)
        return list(call(b"", PATIENCE, (("authorization", f"Bearer {TOKEN}"),)))


def probes(server: Server) -> None:
    pod = f"{POD}:{server.port}"
    for scheme in ("http", "https"):
        agree(f"a probe by {scheme}", curl("--insecure", "--fail", "-H", "Host: shop.svc", f"{scheme}://{pod}/qmesh/health"), "SERVING\n")
    with grpc.insecure_channel(pod) as channel:
        answer = health_pb2_grpc.HealthStub(channel).Check(health_pb2.HealthCheckRequest(), timeout=PATIENCE)
        agree("a gRPC probe", answer.status, health_pb2.HealthCheckResponse.SERVING)
    agree("a gRPC call in plaintext", "use https://" in failure(lambda: grpc_call(pod, "Total")).details(), True)
    agree("an HTTP call in plaintext", "use https://" in curl(*BEARER, "--json", "{}", f"http://{pod}/shop.Cart/Whoami"), True)
    print("probes need neither TLS nor a token, and calls need both")


def nginx(here: Servers, server: Server) -> None:
    web, rpc, target = free_port(), free_port(), f"{POD}:{server.port}"
    upgrade = "proxy_http_version 1.1; proxy_set_header Upgrade $http_upgrade; proxy_set_header Connection upgrade;"
    locations = f"location / {{ proxy_pass https://{target}; }} location = /graphql {{ proxy_pass https://{target}; {upgrade} }}"
    sites = f"server {{ listen {web}; {locations} }} server {{ listen {rpc} http2; location / {{ grpc_pass grpcs://{target}; }} }}"
    Path(here.folder, "nginx.conf").write_text(f"daemon off; master_process off; pid nginx.pid; events {{}} http {{ access_log off; {sites} }}")
    front = here.listening(here.start("nginx", "-p", here.folder, "-c", "nginx.conf", "-e", "stderr"), web)

    page = ("-H", "Origin: https://shop.example", "-H", "Sec-Fetch-Site: same-origin")
    agree("a page's call", curl(*BEARER, *page, "--json", "{}", f"{front.url}/shop.Cart/Whoami"), '"client/billing"')
    items = curl(*BEARER, "--json", '{"to":2,"every_ms":0}', f"{front.url}/shop.Cart/Count")
    agree("a stream", items.split(), ['{"item":1}', '{"item":2}', '{"end":true}'])
    agree("Connect's GET", curl(*BEARER, "--fail", f"{front.url}/shop.Cart/Items?encoding=json&message=%7B%7D"), "{}")
    curl(*BEARER, "--fail", "--json", '{"item":{"id":7,"name":"pear","cents":1}}', f"{front.url}/shop.Cart/AddItem")
    for method, expected in (("Whoami", b"client/billing"), ("List", b"pear")):
        agree(f"{method} by gRPC", [expected in response for response in grpc_call(f"127.0.0.1:{rpc}", method)], [True])
    session = GraphQlSocket(web, TOKEN)
    session.send({"type": "subscribe", "id": "1", "payload": {"query": "{__typename}"}})
    agree("a WebSocket", session.receive()["payload"], {"data": {"__typename": "Query"}})
    print("nginx passes HTTP, streams, gRPC and WebSockets over TLS")


def tls_1_2(here: Servers, server: Server) -> None:
    run(f"{here.built}/qmesh", "ca", "issue", "ops", "--client", "--out", f"{here.folder}/ops", "--data-dir", here.data_dir)
    own = ("--insecure", "--tls-max", "1.2", "--cert", f"{here.folder}/ops/ops.pem", "--key", f"{here.folder}/ops/ops.key.pem")
    agree("a client certificate", curl(*own, "--json", "{}", f"https://{server.address}/shop.Cart/Whoami"), '"client/ops"')
    print("a client certificate works with TLS 1.2")


def idle_flag(here: Servers) -> None:
    server = here.gateway(*EVERYTHING, "--gateway-idle", "1s")
    with socket.create_connection(("127.0.0.1", server.port), PATIENCE) as connection:
        started = time.monotonic()
        connection.sendall(b"GET /qmesh/health HTTP/1.1\r\nHost: balancer\r\n\r\n")
        agree("the connection closes, but not early", (connection.makefile("rb").read()[-8:], time.monotonic() - started >= 1), (b"SERVING\n", True))
    print("--gateway-idle closes idle connections")


def proxy_variables(here: Servers) -> None:
    """A node dials `wss` while `HTTPS_PROXY` names a proxy that closes every connection."""
    qmesh, port, web = f"{here.built}/qmesh", free_port(), f"{here.folder}/web.pem"
    extensions = ("-addext", f"subjectAltName=IP:{POD}", "-addext", "basicConstraints=CA:FALSE")
    run("openssl", "req", "-x509", "-newkey", "ed25519", "-nodes", "-keyout", web, "-out", web, "-subj", "/CN=web", *extensions)

    def start(name: str, *words: str, variables: tuple[str, ...] = ()) -> subprocess.Popen[bytes]:
        # With a common data directory, the nodes would use their Unix sockets.
        run(qmesh, "ca", "issue", name, "--out", f"{here.folder}/{name}", "--data-dir", here.data_dir)
        return here.start("env", *variables, qmesh, "serve", "echo.Echo", f"--cert={name}/{name}.pem", f"--data-dir={name}/data", *words)

    def has_met(name: str) -> bool:
        return name in run(qmesh, "nodes", f"--node=tcp://{POD}:{port}", "--data-dir", here.data_dir)

    here.listening(start("cellar", f"--listen=tcp://0.0.0.0:{port}", f"--advertise=wss://{POD}:{port}", f"--web-cert={web}"), port)
    for name, exceptions in (("proxied", "other.example"), ("excepted", "192.0.2.0/24")):
        with socket.create_server(("127.0.0.1", 0)) as proxy:
            variables = (f"HTTPS_PROXY=127.0.0.1:{proxy.getsockname()[1]}", f"NO_PROXY={exceptions}")
            start(name, f"--seed=wss://{POD}:{port}", f"--web-authority={web}", variables=variables)
            if name == "proxied":
                proxy.settimeout(PATIENCE)
                with proxy.accept()[0] as connection:
                    agree("the request to the proxy", connection.recv(1000).split()[:2], [b"CONNECT", f"{POD}:{port}".encode()])
            wait(f"a direct session of {name}", partial(has_met, name))
            agree("the proxy is used despite NO_PROXY", name == "excepted" and bool(select.select([proxy], [], [], 0)[0]), False)
    print("wss tries HTTPS_PROXY unless NO_PROXY excepts the host, and then a direct connection")


def ipv6_cluster(here: Servers) -> None:
    """Runs a node with the addresses that the manifests give for IPv6, and probes it at both families."""
    for name in ("qmesh", "mailboxes"):
        [flags] = re.findall(r"# In an IPv6 cluster: (\S+) and (\S+)\.\n", (ROOT / f"examples/deploy/kubernetes/{name}.yaml").read_text())
        node = here.node("qmesh", "serve", "echo.Echo", "--name", name, *(flag.replace("$(ADDRESS)", POD_V6) for flag in flags))
        for host in ("127.0.0.1", f"[{POD_V6}]"):
            probe = [f"{here.built}/qmesh", "nodes", f"--node=quic://{host}:4433", "--data-dir", here.data_dir, "-o", "json"]
            wait(f"a probe at {host}", partial(succeeds, probe))
        agree("the advertised address", f"quic://[{POD_V6}]:4433" in run(*probe), True)
        node.terminate()
        node.wait(PATIENCE)
    print("the manifests' IPv6 addresses serve peers and probes")


def main() -> None:
    if sys.argv[1] != INSIDE:
        os.execvp("unshare", ["unshare", "--net", "--", sys.executable, __file__, INSIDE, *sys.argv[1:]])
    for variable in [name for name in os.environ if name.lower().endswith("_proxy")]:
        del os.environ[variable]
    run("ip", "link", "set", "lo", "up")
    for address in (POD, POD_V6):
        run("ip", "address", "add", address, "dev", "lo")
    with servers(sys.argv[2]) as here:
        port, tokens = free_port(), Path(here.folder, "tokens")
        tokens.write_text(f"billing {TOKEN}\n")
        server = here.listening(here.node("examples/gateway", "--gateway", f"0.0.0.0:{port}", *EVERYTHING, "--tokens", str(tokens)), port)
        nginx(here, server)
        probes(server)
        tls_1_2(here, server)
        idle_flag(here)
        proxy_variables(here)
        ipv6_cluster(here)


if __name__ == "__main__":
    main()
