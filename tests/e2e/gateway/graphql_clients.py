#!/usr/bin/env python3
"""Tests a gateway with the reference implementations of GraphQL, GraphQL over HTTP and graphql-transport-ws.

    graphql_clients.py BUILT

BUILT has `qmesh` and `examples/gateway`. It needs `node` with the packages of package.json in NODE_PATH. The service and the
gateway are two processes; graphql_clients.cjs has the checks.
"""

import os
import subprocess

from servers import PATIENCE, servers, wait_for_service

with servers() as mesh:
    mesh.node("examples/gateway")
    gateway = mesh.gateway()
    wait_for_service(gateway, "shop.Cart")
    show = [f"{mesh.built}/qmesh", "contract", "show", "shop.Cart", "--as", "graphql", "--data-dir", mesh.data_dir]
    sdl = subprocess.run(show, stdout=subprocess.PIPE, timeout=PATIENCE, check=True).stdout
    checks = os.path.join(os.path.dirname(__file__), "graphql_clients.cjs")
    subprocess.run(["node", checks, gateway.address], input=sdl, timeout=3 * PATIENCE, check=True)
