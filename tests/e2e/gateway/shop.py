"""The example `gateway`, and what its callers need: certificates, and streams by curl."""

import json
import subprocess
from collections.abc import Mapping

from e2e.gateway.servers import GatewayMesh, Server, listening, run
from e2e.support.ports import free_port
from e2e.support.waiting import PATIENCE

EVERYTHING = ("--gateway-allow", "*")
# A stream whose first item takes a long time to arrive.
SILENT = '{"to":1,"every_ms":60000}'


def shop(mesh: GatewayMesh, name: str, *words: str, variables: Mapping[str, str] | None = None) -> Server:
    port = free_port()
    flags = ("--name", name, "--gateway", str(port), *EVERYTHING, *words)
    return listening(mesh.spawn(*flags, program="examples/gateway", variables=variables), port)


def stream(command: list[str]) -> subprocess.Popen[str]:
    """Starts curl, and returns once the stream has started."""
    process = subprocess.Popen(
        [*command, "--max-time", str(PATIENCE), "--verbose"],
        stdout=subprocess.PIPE,
        stderr=subprocess.PIPE,
        text=True,
    )
    assert process.stderr
    status = next(line for line in process.stderr if line.startswith("< HTTP/"))
    assert status.split()[2] == "200", f"the stream begins with {status}"
    return process


def ends_with(process: subprocess.Popen[str], detail: str) -> None:
    problem = json.loads(process.communicate()[0])["error"]
    assert problem["code"] == "PERMISSION_DENIED" and detail in problem["detail"], (
        f"the stream ends with {problem}"
    )


def make_certificate(path: str) -> None:
    key = ("-newkey", "ec", "-pkeyopt", "ec_paramgen_curve:P-256", "-nodes", "-keyout", f"{path}.key")
    run(
        "openssl",
        "req",
        "-x509",
        *key,
        "-out",
        f"{path}.pem",
        "-subj",
        "/CN=shop",
        "-addext",
        "subjectAltName=DNS:api.shop.example",
    )


def issue_ops(mesh: GatewayMesh) -> None:
    """Writes the certificate of the client `ops`, its key and the authority into the folder `ops`."""
    mesh.run("ca", "issue", "ops", "--client", "--out", mesh.folder / "ops", timeout=PATIENCE)
