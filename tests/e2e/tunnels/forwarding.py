"""A mesh that exposes servers, and forwards ports to them."""

from e2e.support.mesh import Mesh
from e2e.support.ports import port_of


class ForwardingMesh(Mesh):
    def expose(self, port: int, name: str, *options: str) -> None:
        self.node("expose", f"tcp://127.0.0.1:{port}", "--as", name, *options)

    def forward(self, name: str, *options: str) -> int:
        """Opens a port to a service, and returns its number."""
        return port_of(self.node("forward", name, "--port", "0", *options).read()["address"])
