"""`shop.Prices`, an ordinary grpcio server. Usage: prices.py PORT, with its token for the gateway in BACKEND_TOKEN."""

import json
import os
import signal
import sys
import urllib.request
from concurrent.futures import ThreadPoolExecutor

import grpc
import shop_pb2
import shop_pb2_grpc

STOCK = "http://localhost:8080/shop.Stock/Level"


class Prices:
    def Quote(self, item: shop_pb2.Item, context: grpc.ServicerContext) -> shop_pb2.Offer:  # noqa: N802
        metadata = {key: value for key, value in context.invocation_metadata() if isinstance(value, str)}
        headers: dict[str, str] = {key: metadata[key] for key in ("traceparent", "tracestate") if key in metadata}
        headers["qmesh-timeout-ms"] = str(max(1, int(context.time_remaining() * 1000)))
        headers["authorization"] = f"Bearer {os.environ['BACKEND_TOKEN']}"
        headers["content-type"] = "application/json"
        request = urllib.request.Request(STOCK, json.dumps({"name": item.name}).encode(), headers)
        with urllib.request.urlopen(request, timeout=context.time_remaining()) as response:
            stock = json.load(response)
        return shop_pb2.Offer(cents=120, customer=metadata.get("qmesh-on-behalf-of"), stock=stock)


def main() -> None:
    server = grpc.server(ThreadPoolExecutor(16))
    shop_pb2_grpc.add_PricesServicer_to_server(Prices(), server)
    server.add_insecure_port(f"127.0.0.1:{sys.argv[1]}")
    signal.signal(signal.SIGTERM, lambda *_: server.stop(grace=5))
    server.start()
    server.wait_for_termination()


if __name__ == "__main__":
    main()
