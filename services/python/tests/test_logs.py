"""Log records and exceptions in the node's traces."""

import asyncio
import json
import logging
import os
import socket
import subprocess
import sys
from collections.abc import AsyncIterator
from dataclasses import dataclass
from typing import Any

import msgspec
import pytest
import qmesh
from qmesh import _frames
from qmesh._attachment import Address, Attachment
from qmesh._connection import WAITING_RECORDS_MAX, Connection
from qmesh.testing import TemporaryNode
from support import Site, until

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

    async def relay(self, hops: int) -> None:
        own = qmesh.client(Logging)
        await (own.relay(hops - 1) if hops else own.fail())


def spans_of(node: TemporaryNode, trace: str) -> Any:
    command = [os.environ["QMESH_BINARY"], "trace", trace, "-o", "json", f"--data-dir={node.data_dir}"]
    return json.loads(subprocess.check_output(command))


async def test_records_and_exceptions_are_below_their_handler(node: TemporaryNode, caplog: pytest.LogCaptureFixture) -> None:
    async with qmesh.serve(Logging()):
        with pytest.raises(qmesh.Failure) as failed:
            await qmesh.client(Logging).fail()
    assert "pear" not in str(failed.value)
    spans = await asyncio.to_thread(spans_of, node, Logging.trace)
    assert caplog.messages.count("no price for pear") == 1
    [handler] = [span["span"] for span in spans if span["name"] == "handler"]
    events = {span["name"]: span["attributes"] for span in spans if span["kind"] == "event" and span["parent"] == handler}
    assert events["no price for pear"]["logger"] == events["in a thread"]["logger"] == "shop"
    raised = events["test.Logging/fail raised an exception"]
    assert (raised["exception.type"], raised["exception.message"]) == ("KeyError", "'pear'")
    assert 'raise KeyError("pear")' in raised["exception.stacktrace"]


async def test_nested_failures_do_not_bury_their_cause(node: TemporaryNode) -> None:
    async with qmesh.serve(Logging()):
        with pytest.raises(qmesh.Failure) as failed:
            await qmesh.client(Logging).relay(4)
    assert failed.value.message.count("did not catch") == 1
    assert "the handler raised KeyError" in failed.value.message


async def throw(how: str) -> None:
    if how == "declared":
        raise qmesh.Error(qmesh.Code.NOT_FOUND, "no pear")
    if how == "nested":
        await qmesh.client(Throwing).refuse()
    raise KeyError("pear")


@qmesh.service("test.Throwing")
class Throwing:
    async def start(self, how: str) -> str:
        """Makes each kind of handler fail, and returns the trace."""
        own = qmesh.client(Throwing)
        for call in (own.call(how), qmesh.client(Thrower, key="ada").turn(how), anext(own.stream(how))):
            with pytest.raises(qmesh.CallError):
                await call
        await own.notify(how)
        await qmesh.send("jobs", how)
        await qmesh.publish("news", how)
        return (qmesh.context().traceparent or "")[3:35]

    async def refuse(self) -> None:
        await throw("declared")

    async def call(self, how: str) -> None:
        await throw(how)

    async def stream(self, how: str) -> AsyncIterator[int]:
        await throw(how)
        yield 1

    @qmesh.one_way
    async def notify(self, how: str) -> None:
        await throw(how)


@qmesh.entity("test.Thrower")
@dataclass
class Thrower:
    async def turn(self, how: str) -> None:
        await throw(how)


@qmesh.mailbox("jobs")
async def work(message: qmesh.Message) -> None:
    if message.attempts == 1:
        await throw(message.text)


@qmesh.topic("news")
async def read(message: qmesh.Publication) -> None:
    await throw(message.text)


@pytest.mark.parametrize(
    ("how", "status", "code", "text", "exception"),
    [
        ("plain", "panicked", None, "the handler raised KeyError: 'pear'", "KeyError"),
        ("declared", "service_error", "NOT_FOUND", "no pear", None),
        ("nested", "service_error", "NOT_FOUND", "no pear", "ServiceError"),
    ],
)
async def test_each_kind_of_handler_names_its_cause(
    node: TemporaryNode, how: str, status: str, code: str | None, text: str, exception: str | None
) -> None:
    handlers = {"test.Throwing/call", "test.Throwing/notify", "test.Thrower/turn", "process jobs", "process news"}

    def whole_trace() -> Any:
        spans = spans_of(node, trace)
        return spans if handlers <= {span["name"] for span in spans if span["kind"] in ("server", "consumer")} else None

    async with qmesh.serve(Throwing(), Thrower, work, read):
        trace = await qmesh.client(Throwing).start(how)
        spans = await asyncio.to_thread(until, whole_trace)
    assert "cancelled" not in {span["status"] for span in spans}
    for name in handlers:
        span = next(span for span in spans if span["name"] == name and span["kind"] in ("server", "consumer"))
        # A mailbox learns only the text.
        expected = ("service_error", None) if name == "process jobs" else (status, code)
        assert (span["status"], span["attributes"].get("qmesh.error.code")) == expected, name
        assert text in span["detail"], name
    events = {span["name"]: span["attributes"] for span in spans if span["kind"] == "event"}
    for name in (*handlers, "test.Throwing/stream") if exception else ():
        raised = events[f"{name} raised an exception"]
        assert raised["exception.type"].endswith(exception) and "in throw" in raised["exception.stacktrace"]


def test_the_node_gets_only_what_the_log_handlers_write(site: Site) -> None:
    script = """
import asyncio, logging, logging.config, logging.handlers, os, qmesh, subprocess

class Redacting(logging.Formatter):
    def format(self, record):
        return super().format(record).replace("secret", "***")

def redact(record):
    record.msg = record.msg.replace("secret", "***")
    record.token = "***"
    return True

def configure(*handlers):
    logging.basicConfig(handlers=handlers, force=True)
    return handlers

async def main():
    await qmesh.publish("started", "")
    logging.getLogger("redacted").addFilter(redact)
    logging.getLogger("redacted").warning("logger secret", extra={"token": "secret"})
    logging.getLogger("muted").addFilter(lambda record: False)
    logging.getLogger("muted").warning("a dropped secret")
    logging.getLogger("apart").propagate = False
    logging.getLogger("apart").warning("a dropped secret")

    [handler] = configure(logging.StreamHandler())
    handler.setFormatter(Redacting("%(message)s %(token)s %(user)s", defaults={"token": "", "user": ""}))
    logging.warning("the token is %s", "secret")
    logging.warning("fields", extra={"token": "secret", "user": "ada"})
    logging.error("no login", exc_info=ValueError("wrong secret"))
    handler.addFilter(lambda record: record.name != "private")
    logging.getLogger("private").warning("a dropped secret")

    first, last = configure(logging.StreamHandler(), logging.StreamHandler())
    last.addFilter(redact)
    logging.warning("handler secret")
    last.addFilter(lambda record: False)
    logging.warning("only the first")

    configure(logging.handlers.MemoryHandler(1, target=handler))
    logging.warning("a buffered secret")

    logging.config.dictConfig({"version": 1, "handlers": {"new": {"class": "logging.StreamHandler"}}, "root": {"handlers": ["new"]}})
    logging.warning("configured anew", extra={"token": "secret", "request": ["secret"]})
    await qmesh.publish("logged", "")
    subprocess.run([os.environ["QMESH_BINARY"], "logs", "-o", "json"], check=True)
asyncio.run(main())
"""
    logs = site.run("-c", script)
    redacted = ["logger ***", "the token is ***", "fields user=ada", "ValueError: wrong ***", "handler ***"]
    for text in (*redacted, "only the first", "configured anew"):
        assert logs.count(text) == 1, text
    assert "secret" not in logs and "dropped" not in logs


def test_logging_prints_as_it_does_without_the_package(site: Site) -> None:
    script = """
import asyncio, logging, logging.config, qmesh, sys

methods = lambda: (dict(vars(logging.Logger)), dict(vars(logging.Handler)))

async def main():
    before = methods()
    if sys.argv[1] == "attached":
        await qmesh.publish("started", "")
    assert methods() == before
    log = logging.getLogger("shop")
    log.warning("shop by default")
    log.info("shop below the level")
    logging.basicConfig(format="configured: %(message)s")
    log.warning("shop later", extra={"shelf": 7})
    logging.config.dictConfig({"version": 1, "root": {"handlers": []}, "disable_existing_loggers": False})
    log.warning("shop by default again")
    log.propagate = False
    log.warning("shop apart")
asyncio.run(main())
"""
    for mode in ("alone", "attached"):
        command = [sys.executable, "-c", script, mode]
        ran = subprocess.run(command, cwd=site.directory, env=site.environment, capture_output=True, text=True, check=True)
        printed = [line for line in ran.stderr.splitlines() if "shop " in line]
        assert printed == ["shop by default", "configured: shop later", "shop by default again", "shop apart"]


async def test_a_flood_is_cut() -> None:
    ours, theirs = socket.socketpair()
    connection = Connection(Attachment(ours, Address("", 0), _frames.Welcomed("test", 1000)))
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
    assert [frame[2] for frame in frames] == ["info"] * WAITING_RECORDS_MAX + ["error", "warn"]
    assert frames[-1][4].startswith("7 log records")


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
