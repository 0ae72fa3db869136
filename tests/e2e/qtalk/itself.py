#!/usr/bin/env python3
"""Tests the Python peer: it writes the bytes observed from real peers, detects each violation, and passes against itself.

    itself.py
"""

import asyncio
import sys
from pathlib import Path

from carriers import dial, of_child
from checks import PATIENCE, agree, check_all
from functions import interop, wrap
from manners import GO, JAVASCRIPT, NARROW, PLAIN, Manner
from peer import serving, talking
from processes import running
from qmux import Kind, Message, ViolationError, take_message
from spelling import SELECTOR, SHORT, Spelling

MESSAGES = {
    "64 0000000a 00000400 80000000": Message(Kind.OPEN, (10, 1024, 1 << 31)),
    "65 00000014 0000000a 00000400 80000000": Message(Kind.CONFIRM, (20, 10, 1024, 1 << 31)),
    "66 00000014": Message(Kind.FAILURE, (20,)),
    "67 00000014 00000400": Message(Kind.ADJUST, (20, 1024)),
    "68 0000000a 00000005 48656c6c6f": Message(Kind.DATA, (10, 5), b"Hello"),
    "69 0000000a": Message(Kind.EOF, (10,)),
    "6a 0000000a": Message(Kind.CLOSE, (10,)),
}
# The header of a call of `svc.Upper`, and the header of its answer.
HEADERS = {
    Spelling("json", SELECTOR, GO): (b'{"Selector":"svc.Upper"}\n', b'{"Error":null,"Continue":false}\n'),
    Spelling("json", SELECTOR, JAVASCRIPT): (b'{"Selector":"svc.Upper"}', b'{"Continue":false}'),
    Spelling("json", SHORT, GO): (b'{"S":"svc.Upper"}\n', b'{"E":null,"C":false}\n'),
    Spelling("cbor", SELECTOR, GO): (b"\xa1\x68Selector\x69svc.Upper", b"\xa2\x65Error\xf6\x68Continue\xf4"),
    Spelling("cbor", SELECTOR, JAVASCRIPT): (b"\xb9\x00\x01\x68Selector\x69svc.Upper", b"\xb9\x00\x02\x65Error\xf7\x68Continue\xf4"),
    Spelling("cbor", SHORT, GO): (b"\xa1\x61S\x69svc.Upper", b"\xa2\x61E\xf6\x61C\xf4"),
}
OPEN = "64 00000007 40000000 01000000"
# The peer's manner, the WebSocket messages that it receives, and the violation that it reports.
VIOLATIONS = [
    (PLAIN, ["63"], "unknown type 99"),
    (PLAIN, ["67 00000009 00000001"], "unknown or freed channel 9"),
    (PLAIN, [OPEN, "69 00000000", "6a 00000000", "67 00000000 00000001"], "unknown or freed channel 0"),
    (PLAIN, [OPEN, "6a 00000000"], "CLOSE without EOF"),
    (PLAIN, [OPEN, "69 00000000", "68 00000000 00000001 00"], "DATA after EOF"),
    (PLAIN, [OPEN, OPEN], "the id 7 for two channels"),
    (PLAIN, [OPEN, "65 00000000 00000001 40000000 01000000"], "not being opened"),
    (PLAIN, ["64 00000007 ffffffff 01000000", "67 00000000 00000001"], "overflows"),
    (PLAIN, [OPEN, "68 00000000 01000001"], "above the packet"),
    (Manner("tiny", window=3), [OPEN, "68 00000000 00000004 00000000"], "above the window"),
    (PLAIN, [OPEN + "69 00000000"], "with 2 qmux messages"),
    (PLAIN, ["64 00000007"], "with 0 qmux messages"),
    (PLAIN, [OPEN, "68 00000000 00000005 00000002 a0", "68 00000000 00000001 a0"], "more than one DATA"),
    (PLAIN, [OPEN, "68 00000000 00000005 00000002 a0", "69 00000000"], "ended within a frame"),
    (PLAIN, [OPEN, "68 00000000 00000006 00000002 a0a0"], "not one value"),
    (PLAIN, [OPEN, "68 00000000 00000009 00000005 a161536178"], "no call header of the dialect selector"),
]


class Script:
    """A carrier that delivers the given messages and then stays silent. It records what is sent to it."""

    has_messages = True

    def __init__(self, messages: list[str]) -> None:
        self.messages: asyncio.Queue[bytes] = asyncio.Queue()
        for message in messages:
            self.messages.put_nowait(bytes.fromhex(message))
        self.sent: asyncio.Queue[bytes] = asyncio.Queue()

    async def receive(self) -> bytes:
        return await self.messages.get()

    async def send(self, data: bytes) -> None:
        self.sent.put_nowait(data)

    async def close(self) -> None:
        pass

    async def kinds_sent(self, count: int) -> str:
        """Returns the kinds of the next messages, skipping window adjustments."""
        kinds: list[str] = []
        while len(kinds) < count:
            kind = Kind((await self.sent.get())[0])
            kinds += [] if kind is Kind.ADJUST else [kind.name]
        return " ".join(kinds)


def writes_the_bytes_of_real_peers() -> None:
    for text, message in MESSAGES.items():
        agree(bytes(message), bytes.fromhex(text))
        agree(take_message(bytearray.fromhex(text), 5), message)
        agree(take_message(bytearray.fromhex(text)[:-1], 5), None)
    for spelling, (call, response) in HEADERS.items():
        agree(spelling.encode(spelling.call_header("svc.Upper")), call)
        agree(spelling.encode(spelling.response_header(None, False)), response)
    agree(Spelling("cbor", SELECTOR, JAVASCRIPT).encode([b"\x01\x02", 1 << 40]), bytes.fromhex("82 d840420102 fb4270000000000000"))


async def notices_each_violation() -> None:
    for manner, messages, complaint in VIOLATIONS:
        try:
            async with talking(Script(messages), Spelling("cbor", SELECTOR, manner)) as peer:
                await peer.session.ended.wait()
        except ViolationError as violation:
            assert complaint in str(violation), f"{violation}, and not: {complaint}"
        else:
            raise AssertionError(f"not noticed: {complaint}")


async def shows_the_quirks() -> None:
    call = [OPEN, "68 00000000 00000009 00000005 a161536178", "68 00000000 00000005 00000001 f6"]
    for manner, early_answers, kinds in (
        (PLAIN, [], "CONFIRM DATA DATA EOF CLOSE"),
        (PLAIN, [1], "DATA DATA EOF CONFIRM CLOSE"),
        (GO, [], "CONFIRM DATA DATA CLOSE DATA"),
        (JAVASCRIPT, [], "CONFIRM DATA DATA DATA DATA EOF CLOSE"),
    ):
        script = Script(call)
        async with talking(script, Spelling("cbor", SHORT, manner), {"x": wrap}) as peer:
            peer.early_answers += early_answers
            agree(await script.kinds_sent(len(kinds.split())), kinds)


async def passes_against_itself() -> None:
    # Go's manner is omitted, since this peer cannot talk to a peer with that manner.
    spellings = [Spelling("json", SELECTOR, PLAIN), Spelling("cbor", SELECTOR, JAVASCRIPT), Spelling("cbor", SHORT, NARROW)]
    for scheme, spelling in zip(("tcp", "ws", "unix"), spellings, strict=True):
        async with serving(scheme, spelling, interop(spelling.dialect.callback_suffix)) as address:
            await check_all(await dial(address), spelling)
    async with running(sys.executable, "-B", Path(__file__).with_name("functions.py"), "json", "short", "plain") as child:
        await check_all(of_child(child), Spelling("json", SHORT, JAVASCRIPT))
        agree(await asyncio.wait_for(child.wait(), PATIENCE), 0)


async def main() -> None:
    writes_the_bytes_of_real_peers()
    async with asyncio.timeout(PATIENCE):
        await notices_each_violation()
        await shows_the_quirks()
    await passes_against_itself()
    print(f"the Python peer writes the bytes of real peers, notices {len(VIOLATIONS)} violations, and passes against itself")


if __name__ == "__main__":
    asyncio.run(main())
