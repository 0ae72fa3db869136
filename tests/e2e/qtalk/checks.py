"""The required behaviour of a peer with the interop functions. Each check calls those functions, and serves their callbacks."""

import asyncio
import random
from collections.abc import Awaitable
from typing import Any

from e2e.qtalk.carriers import Carrier
from e2e.qtalk.functions import error, interop, mirror, wrap, wrap_each
from e2e.qtalk.peer import Call, Function, Peer, RemoteError, talking
from e2e.qtalk.spelling import Spelling
from e2e.support.waiting import PATIENCE

AT_ONCE = 40
VALUES: list[object] = [None, True, 0, -1, 1 << 40, 2.5, "", 'ünï "✓" 𝄞\n', [], [1, [2, [3]]], {"a": {"b": [None, False]}}]


async def check_all(carrier: Carrier, spelling: Spelling) -> None:
    async with talking(carrier, spelling) as peer:
        for check in CHECKS:
            try:
                async with asyncio.timeout(PATIENCE):
                    await check(peer)
                    await peer.session.drained()
            except Exception as failure:
                failure.add_note(f"in the check {check.__name__}")
                raise


async def error_fails_with_its_text(peer: Peer) -> None:
    for text in ("boom", 'ünï "✓"\n'):
        assert same(await error_of(peer.call("Error", [text])), text)
        assert same(await error_of(peer.call("Error", text)), text)
    assert same(await error_of(peer.call("/Error", ["with a slash"])), "with a slash")


async def other_selectors_are_not_found(peer: Peer) -> None:
    for selector, cleaned in (("Nothing", "/Nothing"), ("a.b.C", "/a/b/C"), ("/a/B", "/a/B"), ("", "/"), ("unary", "/unary")):
        assert same(await error_of(peer.call(selector, None)), f"not found: {cleaned}")


async def unary_returns_what_its_callback_gives(peer: Peer) -> None:
    serve(peer, "Unary", wrap)
    for value in values_of(peer):
        assert same(await peer.call("Unary", [value]), {"got": [value]})
    # The arguments need not be an array.
    for value in (None, "bare", {"a": 1}):
        assert same(await peer.call("Unary", value), {"got": value})


async def a_large_frame_arrives_whole(peer: Peer) -> None:
    serve(peer, "Unary", wrap)
    text = "x" * (peer.spelling.manner.bulk_bytes // 8)
    assert same(await peer.call("Unary", [text]), {"got": [text]})


async def the_error_of_a_callback_reaches_the_caller(peer: Peer) -> None:
    for name in ("Unary", "Stream", "Bytes"):
        serve(peer, name, error)
        text = await error_of(peer.call(name, ["out of pears"]))
        assert same(text.removeprefix("remote: "), "out of pears")


async def an_answer_may_precede_the_confirmation(peer: Peer) -> None:
    peer.early_answers.append("early")
    assert same(await peer.call("Unary", [1]), "early")


async def many_calls_are_open_at_once(peer: Peer) -> None:
    together = asyncio.Barrier(AT_ONCE)

    async def meet(call: Call, arguments: object) -> None:
        await together.wait()
        await wrap(call, arguments)

    serve(peer, "Unary", meet)
    assert same(await asyncio.gather(*(peer.call("Unary", [number]) for number in range(AT_ONCE))), [{"got": [number]} for number in range(AT_ONCE)])


async def stream_relays_frames_and_the_half_close_of_the_caller(peer: Peer) -> None:
    serve(peer, "Stream", wrap_each)
    first, call = await peer.stream("Stream", ["hello"])
    assert same(first, {"got": ["hello"]})
    # Each frame has to come back before the next is sent, so a relay cannot collect them.
    for value in values_of(peer):
        await call.send(value)
        assert same(await call.receive(), {"got": value})
    call.channel.close_write()
    assert same([value async for value in call.values()], ["after your end"])
    await call.channel.closed()


async def both_relays_pass_on_the_half_close_of_the_callback(peer: Peer) -> None:
    heard: asyncio.Queue[list[object]] = asyncio.Queue()

    async def listen(call: Call, _: object) -> None:
        await call.answer(None, continues=True)
        await call.send("my last")
        call.channel.close_write()
        heard.put_nowait([value async for value in call.values()])

    serve(peer, "Stream", listen)
    _, call = await peer.stream("Stream", [None])
    assert same([value async for value in call.values()], ["my last"])
    await call.send("after your end")
    call.channel.close_write()
    assert same(await heard.get(), ["after your end"])

    async def listen_to_bytes(call: Call, _: object) -> None:
        await call.answer(None, continues=True)
        call.channel.close_write()
        heard.put_nowait([await read_all(call)])

    serve(peer, "Bytes", listen_to_bytes)
    _, call = await peer.stream("Bytes", [None])
    assert same(await read_all(call), b"")
    await call.channel.write(b"after your end")
    call.channel.close_write()
    assert same(await heard.get(), [b"after your end"])


async def bytes_relays_megabytes_both_ways(peer: Peer) -> None:
    async def send(call: Call, data: bytes) -> None:
        await call.channel.write(data)
        call.channel.close_write()

    serve(peer, "Bytes", mirror)
    data = random.Random(1).randbytes(peer.spelling.manner.bulk_bytes)
    first, call = await peer.stream("Bytes", ["hello"])
    assert same(first, {"got": ["hello"]})
    _, returned = await asyncio.gather(send(call, data), read_all(call))
    assert same(returned, data + b"after your end")
    await call.channel.closed()


async def a_cancelled_call_ends_its_callback(peer: Peer) -> None:
    for name, function in (("Stream", wrap_each), ("Bytes", mirror)):
        serve(peer, name, function)
        _, call = await peer.stream(name, [None])
        call.channel.close()
        await peer.session.drained()


async def the_other_side_calls_the_interop_functions_of_python(peer: Peer) -> None:
    """The first callback is Python's interop function, which calls the other side again. Only the second callback answers."""

    def relay_once(name: str, then: Function) -> None:
        async def function(call: Call, arguments: object) -> None:
            serve(peer, name, then)
            await interop(callback_suffix="")[name](call, arguments)

        serve(peer, name, function)

    relay_once("Unary", wrap)
    assert same(await peer.call("Unary", [7]), {"got": [7]})

    relay_once("Stream", wrap_each)
    first, call = await peer.stream("Stream", [7])
    await call.send(8)
    call.channel.close_write()
    assert same([first] + [value async for value in call.values()], [{"got": [7]}, {"got": 8}, "after your end"])

    relay_once("Bytes", mirror)
    first, call = await peer.stream("Bytes", [7])
    await call.channel.write(b"\x00\xff")
    call.channel.close_write()
    assert same([first, await read_all(call)], [{"got": [7]}, b"\x00\xffafter your end"])


CHECKS = [
    error_fails_with_its_text,
    other_selectors_are_not_found,
    unary_returns_what_its_callback_gives,
    a_large_frame_arrives_whole,
    the_error_of_a_callback_reaches_the_caller,
    an_answer_may_precede_the_confirmation,
    many_calls_are_open_at_once,
    stream_relays_frames_and_the_half_close_of_the_caller,
    both_relays_pass_on_the_half_close_of_the_callback,
    bytes_relays_megabytes_both_ways,
    a_cancelled_call_ends_its_callback,
    the_other_side_calls_the_interop_functions_of_python,
]


def serve(peer: Peer, name: str, function: Function) -> None:
    """Serves only this function, under the name that the dialect uses for the callback."""
    peer.functions = {name + peer.spelling.dialect.callback_suffix: function}


def values_of(peer: Peer) -> list[object]:
    return VALUES + ([b"", b"\x00\xff"] if peer.spelling.codec == "cbor" else [])


async def read_all(call: Call) -> bytes:
    data = bytearray()
    while more := await call.channel.read():
        data += more
    return bytes(data)


async def error_of(call: Awaitable[Any]) -> str:
    try:
        value = await call
    except RemoteError as failure:
        return str(failure)
    raise AssertionError(f"the call returned {value!r}, and should have failed")


def same(found: object, expected: object) -> bool:
    """Equality in which `True` is not 1. A float may stand for an integer, as in JavaScript."""
    if isinstance(found, dict) and isinstance(expected, dict):
        return found.keys() == expected.keys() and all(same(found[key], expected[key]) for key in found)
    if isinstance(found, list) and isinstance(expected, list):
        return len(found) == len(expected) and all(map(same, found, expected))
    return found == expected and isinstance(found, bool) == isinstance(expected, bool)
