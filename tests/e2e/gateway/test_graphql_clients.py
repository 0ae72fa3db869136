"""Tests a gateway with the reference implementations of GraphQL, GraphQL over HTTP and graphql-transport-ws.

The service and the gateway are two processes; graphql_clients.cjs has the checks.
"""

from e2e.gateway.servers import HERE, GatewayMesh, run, wait_for_service
from e2e.support.waiting import PATIENCE


def test_the_reference_implementations_agree(mesh: GatewayMesh) -> None:
    mesh.spawn(program="examples/gateway")
    gateway = mesh.gateway()
    wait_for_service(gateway, "shop.Cart")
    sdl = mesh.run("contract", "show", "shop.Cart", "--as", "graphql", timeout=PATIENCE)
    print(run("node", HERE / "graphql_clients.cjs", gateway.address, stdin=sdl.encode(), timeout=3 * PATIENCE))
