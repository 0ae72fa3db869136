"""A grpcio server with reflection, for `qmesh import`.

python -m e2e.gateway.orders_server PORT plain|bare|tls
"""

import json
import os
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path
from typing import Any

import grpc
from google.protobuf import (
    any_pb2,
    descriptor_pb2,
    descriptor_pool,
    message_factory,
    text_format,
    timestamp_pb2,
)
from grpc_health.v1 import health, health_pb2, health_pb2_grpc
from grpc_reflection.v1alpha import reflection

SERVICE = "orders.v1.Orders"
ODD_TEXT = "\tno such\r\norder ☺ 100%"

FILE = """
name: "orders.proto" package: "orders.v1" syntax: "proto3"
dependency: "google/protobuf/timestamp.proto" dependency: "google/protobuf/any.proto"
message_type {
  name: "Order"
  field { name: "order_id" number: 1 type: TYPE_UINT64 }
  field { name: "note" number: 2 type: TYPE_STRING }
  field { name: "placed" number: 3 type: TYPE_MESSAGE type_name: ".google.protobuf.Timestamp" }
  field { name: "extra" number: 4 type: TYPE_MESSAGE type_name: ".google.protobuf.Any" }
}
service {
  name: "Orders"
  method { name: "GetOrder" input_type: "Order" output_type: "Order" }
  method { name: "ListOrders" input_type: "Order" output_type: "Order" server_streaming: true }
  method { name: "AddOrders" input_type: "Order" output_type: "Order" client_streaming: true }
  method { name: "Double" input_type: "Order" output_type: "Order" client_streaming: true server_streaming: true }
}
"""
POOL = descriptor_pool.Default()
assert timestamp_pb2.DESCRIPTOR.pool is POOL
POOL.Add(text_format.Parse(FILE, descriptor_pb2.FileDescriptorProto()))
Order: Any = message_factory.GetMessageClass(POOL.FindMessageTypeByName("orders.v1.Order"))


class Orders:
    """The service. An order's note selects its behaviour."""

    def __init__(self) -> None:
        self.events: list[str] = []
        self.health = health.HealthServicer()

    def get(self, order: Any, context: Any) -> Any:
        context.send_initial_metadata([("shelf", "7")])
        context.set_trailing_metadata([("cost-bin", b"\x01\xff")])
        if order.note == "missing":
            context.abort(grpc.StatusCode.NOT_FOUND, ODD_TEXT)
        if order.note == "upstream":
            context.abort(grpc.StatusCode.UNAVAILABLE, "upstream reset")
        if order.note == "nested":
            extra = any_pb2.Any(type_url="type.googleapis.com/orders.v1.Order")
            for _ in range(5000):
                extra = any_pb2.Any(
                    type_url="type.googleapis.com/google.protobuf.Any", value=extra.SerializeToString()
                )
            return Order(extra=extra)
        if order.note == "about":
            metadata = {
                key: value.hex() if isinstance(value, bytes) else value
                for key, value in context.invocation_metadata()
            }
            return Order(
                note=json.dumps({**metadata, "remaining": context.time_remaining(), "events": self.events})
            )
        if order.note == "die":
            os._exit(0)
        if order.note == "rest":
            self.health.set("", health_pb2.HealthCheckResponse.NOT_SERVING)
        while order.note == "hang" and context.is_active():
            time.sleep(0.01)
        return order

    def list(self, order: Any, context: Any) -> Iterator[Any]:
        yield from (Order(order_id=number) for number in range(order.order_id))
        if order.note == "missing":
            context.abort(grpc.StatusCode.DATA_LOSS, ODD_TEXT)
        if order.note == "upstream":
            context.abort(grpc.StatusCode.UNAVAILABLE, "upstream reset")
        if order.note == "die":
            time.sleep(0.5)
            os._exit(0)
        if order.note == "hang":
            while context.is_active():
                time.sleep(0.01)
            self.events.append("cancelled")

    def add(self, orders: Iterator[Any], context: Any) -> Any:
        return Order(order_id=sum(order.order_id for order in orders))

    def double(self, orders: Iterator[Any], context: Any) -> Iterator[Any]:
        return (Order(order_id=2 * order.order_id) for order in orders)


class Tokens(grpc.ServerInterceptor):
    """Rejects calls that lack the token currently stored in a file."""

    def __init__(self, file: Path) -> None:
        self.file = file

    def intercept_service(self, continuation: Any, handler_call_details: Any) -> Any:
        if (
            "authorization",
            f"Bearer {self.file.read_text().strip()}",
        ) in handler_call_details.invocation_metadata:
            return continuation(handler_call_details)

        def refuse(_: Any, context: Any) -> Any:
            context.abort(grpc.StatusCode.UNAUTHENTICATED, "who is it?")

        return grpc.stream_stream_rpc_method_handler(refuse)


def serve(port: str, kind: str) -> None:
    orders, codecs = Orders(), (Order.FromString, Order.SerializeToString)
    methods: dict[str, Any] = {
        "GetOrder": grpc.unary_unary_rpc_method_handler(orders.get, *codecs),
        "ListOrders": grpc.unary_stream_rpc_method_handler(orders.list, *codecs),
        "AddOrders": grpc.stream_unary_rpc_method_handler(orders.add, *codecs),
        "Double": grpc.stream_stream_rpc_method_handler(orders.double, *codecs),
    }
    # The TLS server also closes its connections between and during calls, as servers behind load balancers do.
    options = [("grpc.max_connection_age_ms", 300)] if kind == "tls" else []
    tokens: list[grpc.ServerInterceptor] = [Tokens(Path("token"))] if kind == "tls" else []
    server = grpc.server(ThreadPoolExecutor(8), interceptors=tokens, options=options)
    server.add_generic_rpc_handlers([grpc.method_handlers_generic_handler(SERVICE, methods)])
    if kind != "bare":
        reflection.enable_server_reflection([SERVICE], server)
    if kind == "tls":
        pair = (Path("server.key").read_bytes(), Path("server.pem").read_bytes())
        server.add_secure_port(f"127.0.0.1:{port}", grpc.ssl_server_credentials([pair]))
    else:
        health_pb2_grpc.add_HealthServicer_to_server(orders.health, server)
        server.add_insecure_port(f"127.0.0.1:{port}")
    server.start()
    server.wait_for_termination()


if __name__ == "__main__":
    serve(*sys.argv[1:])
