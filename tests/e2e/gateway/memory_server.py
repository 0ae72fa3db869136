"""A gRPC server for `test_memory.py`, whose small requests have large replies.

python -m e2e.gateway.memory_server PORT
"""

import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import grpc
from grpc_reflection.v1alpha import reflection

from e2e.gateway.lab_server import SERVICE, Note

# JSON needs six characters for each control character.
TEXTS = {"large": "x" * 4_000_000, "escaped": "\x01" * 15_000_000, "escaped_less": "\x01" * 10_000_000, "item": "x" * 8000}
REPLIES = {name: Note(text=text).SerializeToString() for name, text in TEXTS.items()}


def ask(note: Any, _: Any) -> bytes:
    # Let all calls of a burst start before the first reply.
    time.sleep(1)
    return bytes(REPLIES[note.text])


def tail(note: Any, _: Any) -> Iterator[bytes]:
    while True:
        yield REPLIES[note.text]


def collect(notes: Iterator[Any], context: Any) -> bytes:
    """Reads only one note, and never responds unless that note names a reply."""
    note = next(notes)
    while note.text not in REPLIES and context.is_active():
        time.sleep(1)
    return ask(note, context) if note.text in REPLIES else b""


if __name__ == "__main__":
    methods: dict[str, Any] = {
        "Ask": grpc.unary_unary_rpc_method_handler(ask, Note.FromString),
        "Tail": grpc.unary_stream_rpc_method_handler(tail, Note.FromString),
        "Collect": grpc.stream_unary_rpc_method_handler(collect, Note.FromString),
    }
    # Keep the windows small, so that unread notes wait in the mesh.
    server = grpc.server(ThreadPoolExecutor(400), options=[("grpc.http2.bdp_probe", 0), ("grpc.http2.lookahead_bytes", 1024)])
    server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler(SERVICE, methods)])
    reflection.enable_server_reflection([SERVICE], server)
    server.add_insecure_port(f"127.0.0.1:{sys.argv[1]}")
    server.start()
    server.wait_for_termination()
