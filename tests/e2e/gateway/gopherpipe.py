#!/usr/bin/env python3
"""GopherPipe's calls, with Go's own encoding/gob and crypto/tls as the client.

    gopherpipe.py BUILT

BUILT is the directory with `qmesh` and `qmesh-interop`. The client is the Go program in tests/e2e/gateway/go.
"""

import subprocess
from pathlib import Path

from callers import make_certificate
from servers import Server, Servers, free_port, servers

SOURCES = Path(__file__).resolve().parent.parent / "gopherpipe"
TIME_MAX = 180


def run(*command: str | Path) -> None:
    subprocess.run(command, check=True, stdout=subprocess.DEVNULL, timeout=TIME_MAX)


def mirror(here: Servers, name: str, rule: str, *words: str) -> Server:
    port = free_port()
    return here.listening(here.node("qmesh-interop", "--name", name, "--gopherpipe", f"{port}{rule}", "--gateway-allow", "*", *words), port)


def main() -> None:
    with servers() as here:
        client, ops, public = (f"{here.folder}/{name}" for name in ("client", "ops", "public"))
        run("go", "build", "-o", client, *sorted(SOURCES.glob("*.go")))

        def check(what: str, server: Server, *words: str) -> None:
            print(f"{what}:", end=" ", flush=True)
            subprocess.run([client, server.address, *words], check=True, timeout=TIME_MAX)

        server = mirror(here, "mirror", "?as=gopher")
        check("plaintext", server, "client/gopher")

        run(f"{here.built}/qmesh", "ca", "issue", "ops", "--client", "--out", ops, "--data-dir", here.data_dir)
        own = (f"{ops}/ops.pem", f"{ops}/ops.key.pem")
        check("TLS with the node's certificate", server, "client/ops", "spiffe://dev/node/mirror", f"{ops}/authority.pem", *own)

        make_certificate(public)
        server = mirror(here, "public", "", "--gateway-cert", f"{public}.pem", "--gateway-key", f"{public}.key")
        check("TLS with a public certificate", server, "client/ops", "api.shop.example", f"{public}.pem", *own)


if __name__ == "__main__":
    main()
