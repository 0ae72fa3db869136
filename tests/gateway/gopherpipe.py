#!/usr/bin/env python3
"""GopherPipe's calls, with Go's own encoding/gob and crypto/tls as the client.

    gopherpipe.py BUILT

BUILT is the directory with `qmesh` and `qmesh-interop`. The client is the Go program in tests/gopherpipe.
"""

import subprocess
from pathlib import Path

from servers import free_port, servers

SOURCES = Path(__file__).resolve().parent.parent / "gopherpipe"
TIME_MAX = 180


def main() -> None:
    with servers() as here:
        client, port = f"{here.folder}/client", free_port()
        subprocess.run(["go", "build", "-o", client, *sorted(SOURCES.glob("*.go"))], check=True, timeout=TIME_MAX)
        words = ("--name", "mirror", "--gopherpipe", str(port), "--without-proof", "gopher", "--gateway-allow", "*")
        server = here.listening(here.node("qmesh-interop", *words), port)

        print("plaintext:", end=" ", flush=True)
        subprocess.run([client, server.address, "client/gopher"], check=True, timeout=TIME_MAX)

        issue = ("ca", "issue", "ops", "--client", "--out", f"{here.folder}/ops", "--data-dir", here.data_dir)
        subprocess.run([f"{here.built}/qmesh", *issue], check=True, stdout=subprocess.DEVNULL, timeout=TIME_MAX)
        files = [f"{here.folder}/ops/{name}.pem" for name in ("authority", "ops", "ops.key")]
        print("TLS:", end=" ", flush=True)
        subprocess.run([client, server.address, "client/ops", *files], check=True, timeout=TIME_MAX)


if __name__ == "__main__":
    main()
