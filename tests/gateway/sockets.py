"""A minimal client for GraphQL over WebSocket, for tests that care about the connection and not about GraphQL."""

import json
import socket
from typing import Any

from servers import PATIENCE, agree

CLOSE, PING = 8, 9


class GraphQlSocket:
    """A socket whose `connection_init` has been acknowledged."""

    def __init__(self, port: int, token: str | None = None) -> None:
        self.socket = socket.create_connection(("127.0.0.1", port), PATIENCE)
        self.input = self.socket.makefile("rb")
        upgrade = "Connection: upgrade\r\nUpgrade: websocket\r\nSec-WebSocket-Version: 13\r\nSec-WebSocket-Protocol: graphql-transport-ws"
        self.socket.sendall(f"GET /graphql HTTP/1.1\r\nHost: localhost\r\n{upgrade}\r\nSec-WebSocket-Key: {'A' * 22}==\r\n\r\n".encode())
        agree("the upgrade", self.input.readline().split()[1], b"101")
        while self.input.readline().strip():
            pass
        self.send({"type": "connection_init", "payload": {"Authorization": f"Bearer {token}"} if token else {}})
        agree("the first message", self.receive()["type"], "connection_ack")

    def send(self, message: object) -> None:
        # A mask of zeros leaves the text as it is.
        text = json.dumps(message).encode().ljust(126)
        self.socket.sendall(b"\x81\xfe" + len(text).to_bytes(2) + bytes(4) + text)

    def receive(self) -> Any:
        """Returns the next message, or the close code."""
        first, length = self.input.read(2)
        payload = self.input.read(length if length < 126 else int.from_bytes(self.input.read(2)))
        if first & 15 == PING:
            return self.receive()
        return int.from_bytes(payload[:2]) if first & 15 == CLOSE else json.loads(payload)
