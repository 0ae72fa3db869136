#!/usr/bin/env python3
"""schemathesis generates valid and invalid requests from the example's OpenAPI document, and checks the responses against it.

    openapi.py BUILT [SECONDS]

BUILT is the directory with `examples/gateway`. schemathesis has to be installed beside the Python that runs this.
"""

import os
import subprocess
import sys

from servers import agree, openapi, servers

SECONDS = int(sys.argv[2]) if len(sys.argv) > 2 else 30
HERE = os.path.dirname(os.path.abspath(__file__))

# OpenAPI 3.1 can only describe a stream of lines as a string, and the gateway rightly rejects most strings. All other checks apply.
SETTINGS = """
[[operations]]
include-path-regex = "/(AddMany|Discount)$"
checks.positive_data_acceptance.enabled = false
"""

with servers() as here:
    server = here.example()
    agree("the methods that are not for Rust only", len(openapi(server)["paths"]), 11)
    with open(f"{here.folder}/schemathesis.toml", "w") as file:
        file.write(SETTINGS)
    command = [f"{os.path.dirname(sys.executable)}/schemathesis", "run", f"{server.url}/openapi.json"]
    environment = {**os.environ, "NO_PROXY": "127.0.0.1", "PYTHONDONTWRITEBYTECODE": "1", "SCHEMATHESIS_HOOKS": f"{HERE}/openapi_hooks.py"}
    subprocess.run([*command, "--seed", "1", "--max-time", str(SECONDS)], check=True, cwd=here.folder, env=environment, timeout=SECONDS + 80)
