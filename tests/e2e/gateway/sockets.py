"""A minimal client for GraphQL over WebSocket, for tests that care about the connection and not about GraphQL."""

import json
from typing import Any

from websockets.exceptions import ConnectionClosed
from websockets.sync.client import connect
from websockets.typing import Subprotocol

from e2e.support.waiting import PATIENCE


class GraphQlSocket:
    """A socket whose `connection_init` has been acknowledged."""

    def __init__(self, port: int, token: str | None = None) -> None:
        protocols = [Subprotocol("graphql-transport-ws")]
        self.socket = connect(f"ws://localhost:{port}/graphql", subprotocols=protocols, proxy=None, open_timeout=PATIENCE, legacy=True)
        self.send({"type": "connection_init", "payload": {"Authorization": f"Bearer {token}"} if token else {}})
        first = self.receive()
        assert first["type"] == "connection_ack", f"the first message is {first}"

    def send(self, message: object) -> None:
        self.socket.send(json.dumps(message))

    def receive(self) -> Any:
        """Returns the next message, or the close code."""
        try:
            return json.loads(self.socket.recv(PATIENCE))
        except ConnectionClosed as closed:
            return closed.rcvd and closed.rcvd.code
