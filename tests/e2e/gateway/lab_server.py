"""A grpcio server whose requests select faults and floods, for `qmesh import`.

python -m e2e.gateway.lab_server PORT plain|limited|gzip
"""

import json
import sys
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from typing import Any

import grpc
from google.protobuf import any_pb2, descriptor_pb2, descriptor_pool, message_factory, text_format
from google.rpc import error_details_pb2, status_pb2
from grpc_reflection.v1alpha import reflection
from grpc_status import rpc_status

SERVICE = "lab.v1.Lab"
FILE = text_format.Parse(
    """
name: "lab.proto" package: "lab.v1" syntax: "proto3"
message_type { name: "Note" field { name: "text" number: 1 type: TYPE_STRING } }
service {
  name: "Lab"
  method { name: "Ask" input_type: "Note" output_type: "Note" }
  method { name: "Read" input_type: "Note" output_type: "Note" options { idempotency_level: NO_SIDE_EFFECTS } }
  method { name: "Tail" input_type: "Note" output_type: "Note" server_streaming: true }
  method { name: "Collect" input_type: "Note" output_type: "Note" client_streaming: true }
}
""",
    descriptor_pb2.FileDescriptorProto(),
)
POOL = descriptor_pool.Default()
POOL.Add(FILE)
Note: Any = message_factory.GetMessageClass(POOL.FindMessageTypeByName("lab.v1.Note"))
DESCRIPTION = "too short " * 400
VIOLATION = error_details_pb2.BadRequest(field_violations=[{"field": "text", "description": DESCRIPTION}])
DECLINED = error_details_pb2.ErrorInfo(domain="lab", reason="DECLINED")
# The details of statuses with the code INTERNAL.
INTERNAL: dict[str, list[Any]] = {
    "deliberate": [DECLINED],
    "bare": [],
    "generic": [error_details_pb2.ErrorInfo(), error_details_pb2.RequestInfo(request_id="7")],
    "with a stack": [DECLINED, error_details_pb2.DebugInfo(detail="at main")],
    "with a long stack": [DECLINED, error_details_pb2.DebugInfo(detail="x" * 5500)],
}


class Lab:
    """The service. A note's text selects its behaviour."""

    def __init__(self) -> None:
        self.flooded = 0

    def ask(self, note: Any, context: Any) -> Any:
        self.fail_if_asked(note, context)
        if note.text == "about":
            metadata = [
                (key, value.hex() if isinstance(value, bytes) else value)
                for key, value in context.invocation_metadata()
            ]
            return Note(
                text=json.dumps(
                    {"metadata": metadata, "remaining": context.time_remaining(), "flooded": self.flooded}
                )
            )
        return Note(text="x" * int(note.text)) if note.text.isdigit() else note

    def tail(self, note: Any, context: Any) -> Iterator[Any]:
        if note.text == "late":
            time.sleep(2.5)
        context.send_initial_metadata([("shelf", "high")])
        context.set_trailing_metadata([("cost", "3"), ("cost", "4")])
        yield note
        self.fail_if_asked(note, context)
        while note.text == "flood":
            self.flooded += 1
            yield Note(text="x" * 65536)
        ended = threading.Event()
        if note.text == "idle" and context.add_callback(ended.set):
            ended.wait()

    def collect(self, notes: Iterator[Any], context: Any) -> Any:
        return Note(text=str(sum(len(note.text) for note in notes)))

    def fail_if_asked(self, note: Any, context: Any) -> None:
        if note.text == "missing":
            context.abort(grpc.StatusCode.NOT_FOUND, "no such note")
        if note.text.startswith(("unknown", "panic")):
            stack = any_pb2.Any()
            stack.Pack(error_details_pb2.DebugInfo(detail="at db.internal"))
            code = grpc.StatusCode.INTERNAL if note.text == "panic" else grpc.StatusCode.UNKNOWN
            status = status_pb2.Status(
                code=code.value[0],
                message=f"failed to connect to host=db.internal: {note.text}",
                details=[stack],
            )
            context.abort_with_status(rpc_status.to_status(status))
        if note.text in INTERNAL:
            status = status_pb2.Status(code=grpc.StatusCode.INTERNAL.value[0], message="the ledger is closed")
            for detail in INTERNAL[note.text]:
                status.details.add().Pack(detail)
            context.abort_with_status(rpc_status.to_status(status))
        if note.text == "raise":
            raise OSError("cannot open /srv/secret")
        if note.text not in ("invalid", "unavailable"):
            return
        # Only the last detail arrives: the first is the outcome of a nested call, and the second is too large.
        details = [
            error_details_pb2.ErrorInfo(domain="qmesh", reason="NOT_SENT"),
            error_details_pb2.DebugInfo(detail="x" * 6000),
            VIOLATION,
        ]
        packed = [
            any_pb2.Any(
                type_url=f"type.googleapis.com/{each.DESCRIPTOR.full_name}", value=each.SerializeToString()
            )
            for each in details
        ]
        code = grpc.StatusCode.INVALID_ARGUMENT if note.text == "invalid" else grpc.StatusCode.UNAVAILABLE
        context.abort_with_status(
            rpc_status.to_status(status_pb2.Status(code=code.value[0], message="no", details=packed))
        )


def serve(port: str, kind: str) -> None:
    lab, codecs = Lab(), (Note.FromString, Note.SerializeToString)
    methods: dict[str, Any] = {
        "Ask": grpc.unary_unary_rpc_method_handler(lab.ask, *codecs),
        "Tail": grpc.unary_stream_rpc_method_handler(lab.tail, *codecs),
        "Collect": grpc.stream_unary_rpc_method_handler(lab.collect, *codecs),
    }
    options = [("grpc.max_concurrent_streams", 2)] if kind == "limited" else []
    options.append(("grpc.max_receive_message_length", -1))
    server = grpc.server(
        ThreadPoolExecutor(64), options=options, compression=grpc.Compression.Gzip if kind == "gzip" else None
    )
    server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler(SERVICE, methods)])
    reflection.enable_server_reflection([SERVICE], server)
    server.add_insecure_port(f"127.0.0.1:{port}")
    server.start()
    server.wait_for_termination()


if __name__ == "__main__":
    serve(*sys.argv[1:])
