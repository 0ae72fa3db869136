"""schemathesis generates valid and invalid requests from the example's OpenAPI document, and checks the responses against it.

schemathesis has to be installed beside the Python that runs this.
"""

import os
import sys

from e2e.gateway.servers import HERE, GatewayMesh, listening, openapi, run
from e2e.support.paths import BUILT
from e2e.support.ports import free_port

SECONDS = 30

# OpenAPI 3.1 can only describe a stream of lines as a string, and the gateway rightly rejects most strings. All other checks apply.
SETTINGS = """
[[operations]]
include-path-regex = "/(AddMany|Discount)$"
checks.positive_data_acceptance.enabled = false
"""


def test_the_responses_match_the_document(mesh: GatewayMesh) -> None:
    port = free_port()
    # With `--serve`, the example is a separate mesh whose services any program on this host may call.
    server = listening(mesh.start("example", BUILT / "examples/gateway", "--serve", f"127.0.0.1:{port}"), port)
    assert len(openapi(server)["paths"]) == 11, "the methods that are not for Rust only"
    mesh.file("schemathesis.toml", SETTINGS)
    command = [f"{os.path.dirname(sys.executable)}/schemathesis", "run", f"{server.url}/openapi.json"]
    environment = {**os.environ, "NO_PROXY": "127.0.0.1", "PYTHONDONTWRITEBYTECODE": "1", "SCHEMATHESIS_HOOKS": f"{HERE}/openapi_hooks.py"}
    run(*command, "--seed", "1", "--max-time", str(SECONDS), cwd=mesh.folder, env=environment, timeout=SECONDS + 80)
