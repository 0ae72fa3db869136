"""Calls both services until SIGTERM, and exits with an error if any call has failed. ADA_TOKEN holds the caller's token."""

import http.client
import json
import os
import secrets
import signal
import threading
from concurrent.futures import ThreadPoolExecutor

SERVICES = ["shop.Prices", "shop.Shipping"] * 4
TIMEOUT_SECONDS = 8


def call_until(stop: threading.Event, service: str) -> int:
    """Returns the number of calls. Each must reach the Rust service with the caller's trace and deadline."""
    gateway, calls = http.client.HTTPConnection("localhost", 8080), 0
    while not stop.wait(0.01):
        trace = secrets.token_hex(16)
        headers = {
            "authorization": f"Bearer {os.environ['ADA_TOKEN']}",
            "content-type": "application/json",
            "qmesh-timeout-ms": str(TIMEOUT_SECONDS * 1000),
            "traceparent": f"00-{trace}-{secrets.token_hex(8)}-01",
        }
        gateway.request("POST", f"/{service}/Quote", json.dumps({"name": "pear"}), headers)
        response = gateway.getresponse()
        offer = json.load(response)
        assert response.status == 200, offer
        assert (offer["customer"], offer["stock"]["trace"]) == ("client/ada", trace), offer
        # Servers round deadlines up.
        assert 0 < offer["stock"]["seconds"] < TIMEOUT_SECONDS + 0.5, offer
        calls += 1
    return calls


def main() -> None:
    stop = threading.Event()
    signal.signal(signal.SIGTERM, lambda *_: stop.set())
    with ThreadPoolExecutor(len(SERVICES)) as pool:
        runs = [pool.submit(call_until, stop, service) for service in SERVICES]
    counts = [run.result() for run in runs]
    assert all(counts), counts
    print(f"{sum(counts)} calls, none failed")


if __name__ == "__main__":
    main()
