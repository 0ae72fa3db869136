"""Log records and exceptions in the node's traces."""

import asyncio
import json
import logging
import os
import socket
import subprocess
import sys
from typing import Any

import msgspec
import pytest
import qmesh
from qmesh import _frames
from qmesh._attachment import Address, Attachment
from qmesh._connection import WAITING_RECORDS_MAX, Connection
from qmesh.testing import TemporaryNode
from support import Site

log = logging.getLogger("shop")


class Talkative:
    def __str__(self) -> str:
        log.warning("formatting")
        return "pear"


@qmesh.service("test.Logging")
class Logging:
    trace = ""

    async def fail(self) -> None:
        Logging.trace = (qmesh.context().traceparent or "")[3:35]
        log.warning("no price for %s", Talkative())
        await asyncio.to_thread(log.warning, "in a thread")
        raise KeyError("pear")


async def test_records_and_exceptions_are_below_their_handler(qmesh_node: TemporaryNode) -> None:
    async with qmesh.serve(Logging()):
        with pytest.raises(qmesh.Failure) as failed:
            await qmesh.client(Logging).fail()
    assert "pear" not in str(failed.value)
    command = [os.environ["QMESH_BINARY"], "trace", Logging.trace, "-o", "json", f"--data-dir={qmesh_node.data_dir}"]
    spans = json.loads(await asyncio.to_thread(subprocess.check_output, command))
    [handler] = [span["span"] for span in spans if span["name"] == "handler"]
    events = {span["name"]: span["attributes"] for span in spans if span["kind"] == "event" and span["parent"] == handler}
    assert events["no price for pear"]["logger"] == events["in a thread"]["logger"] == "shop"
    raised = events["test.Logging/fail raised an exception"]
    assert (raised["exception.type"], raised["exception.message"]) == ("KeyError", "'pear'")
    assert 'raise KeyError("pear")' in raised["exception.stacktrace"]


def test_the_node_gets_only_what_the_log_handlers_write(site: Site) -> None:
    script = """
import asyncio, logging, os, qmesh, subprocess

class Redacting(logging.Formatter):
    def format(self, record):
        return super().format(record).replace("secret", "***")

handler = logging.StreamHandler()
handler.setFormatter(Redacting())
handler.addFilter(lambda record: record.name != "private")
logging.getLogger().addHandler(handler)

async def main():
    await qmesh.publish("started", "")
    logging.getLogger("private").warning("a dropped secret")
    logging.warning("the token is %s", "secret")
    logging.error("no login", exc_info=ValueError("wrong secret"))
    await qmesh.publish("logged", "")
    subprocess.run([os.environ["QMESH_BINARY"], "logs", "-o", "json"], check=True)
asyncio.run(main())
"""
    logs = site.run("-c", script)
    assert "the token is ***" in logs and "ValueError: wrong ***" in logs
    assert "secret" not in logs and "dropped" not in logs


def test_logging_prints_as_it_does_without_the_package(site: Site) -> None:
    script = """
import asyncio, logging, qmesh
async def main():
    await qmesh.publish("started", "")
    logging.getLogger("shop").warning("by default")
    logging.basicConfig(format="configured: %(message)s")
    logging.getLogger("shop").warning("later")
asyncio.run(main())
"""
    ran = subprocess.run([sys.executable, "-c", script], cwd=site.directory, env=site.environment, capture_output=True, text=True, check=True)
    assert [line for line in ran.stderr.splitlines() if "by default" in line or "later" in line] == ["by default", "configured: later"]


@pytest.mark.parametrize("takes_logs", [False, True])
async def test_a_flood_is_cut_and_an_older_node_gets_no_records(takes_logs: bool) -> None:
    ours, theirs = socket.socketpair()
    connection = Connection(Attachment(ours, Address("", 0), _frames.Welcomed("test", 1000, takes_logs)))
    await connection.loop.create_connection(lambda: connection, sock=ours)
    for is_error in [False] * (WAITING_RECORDS_MAX + 7) + [True]:
        if connection.admits_record(is_error=is_error):
            connection.send_record((_frames.LOG, 0, "error" if is_error else "info"))
    connection.send((_frames.PONG,))
    await asyncio.sleep(0)
    frames: list[Any] = []
    with theirs, theirs.makefile("rb") as stream:
        while (frame := msgspec.msgpack.decode(stream.read(int.from_bytes(stream.read(4))))) != [_frames.PONG]:
            frames.append(frame)
    await connection.closed
    assert [frame[2] for frame in frames] == (["info"] * WAITING_RECORDS_MAX + ["error", "warn"] if takes_logs else [])
    assert not takes_logs or frames[-1][4].startswith("7 log records")


def test_the_sdk_s_sampler_decides_although_the_nodes_retain_the_trace(site: Site) -> None:
    script = """
import asyncio, qmesh
from opentelemetry import trace
from opentelemetry.sdk.trace import TracerProvider

trace.set_tracer_provider(TracerProvider())

@qmesh.service("test.Sampled")
class Sampled:
    async def visit(self, hops: int) -> None:
        print(trace.get_current_span().is_recording(), (qmesh.context().tracestate or "")[:38])
        if hops:
            await qmesh.client(Sampled).visit(hops - 1)

async def main():
    async with qmesh.serve(Sampled()):
        await qmesh.client(Sampled).visit(1)
asyncio.run(main())
"""
    for sampler, is_sampled in (("parentbased_always_off", False), ("parentbased_always_on", True)):
        outer, inner = site.run("-c", script, OTEL_TRACES_SAMPLER=sampler).splitlines()
        assert outer == inner and outer.startswith(f"{is_sampled} qmesh=")
