"""Tests the Python peer: it writes the bytes observed from real peers, detects each violation, and passes against itself."""

import asyncio

import pytest

from e2e.qtalk.carriers import dial, of_child
from e2e.qtalk.checks import check_all
from e2e.qtalk.functions import interop, wrap
from e2e.qtalk.manners import GO, JAVASCRIPT, NARROW, PLAIN, Manner
from e2e.qtalk.peer import serving, talking
from e2e.qtalk.processes import running, synchronous
from e2e.qtalk.qmux import Kind, Message, ViolationError, take_message
from e2e.qtalk.spelling import SELECTOR, SHORT, Spelling
from e2e.support.processes import python
from e2e.support.waiting import PATIENCE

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


@pytest.mark.parametrize(("text", "message"), MESSAGES.items())
def test_it_writes_the_messages_of_real_peers(text: str, message: Message) -> None:
    assert bytes(message) == bytes.fromhex(text)
    assert take_message(bytearray.fromhex(text), 5) == message
    assert take_message(bytearray.fromhex(text)[:-1], 5) is None


def test_it_writes_the_frames_of_real_peers() -> None:
    for spelling, (call, response) in HEADERS.items():
        assert spelling.encode(spelling.call_header("svc.Upper")) == call
        assert spelling.encode(spelling.response_header(None, False)) == response
    assert Spelling("cbor", SELECTOR, JAVASCRIPT).encode([b"\x01\x02", 1 << 40]) == bytes.fromhex("82 d840420102 fb4270000000000000")


@synchronous
async def test_it_notices_each_violation() -> None:
    async with asyncio.timeout(PATIENCE):
        for manner, messages, complaint in VIOLATIONS:
            with pytest.raises(ViolationError) as raised:
                async with talking(Script(messages), Spelling("cbor", SELECTOR, manner)) as peer:
                    await peer.session.ended.wait()
            assert complaint in str(raised.value)


@pytest.mark.parametrize(
    ("manner", "early_answers", "kinds"),
    [
        (PLAIN, [], "CONFIRM DATA DATA EOF CLOSE"),
        (PLAIN, [1], "DATA DATA EOF CONFIRM CLOSE"),
        (GO, [], "CONFIRM DATA DATA CLOSE DATA"),
        (JAVASCRIPT, [], "CONFIRM DATA DATA DATA DATA EOF CLOSE"),
    ],
)
@synchronous
async def test_it_shows_the_quirks(manner: Manner, early_answers: list[object], kinds: str) -> None:
    script = Script([OPEN, "68 00000000 00000009 00000005 a161536178", "68 00000000 00000005 00000001 f6"])
    async with asyncio.timeout(PATIENCE), talking(script, Spelling("cbor", SHORT, manner), {"x": wrap}) as peer:
        peer.early_answers += early_answers
        assert await script.kinds_sent(len(kinds.split())) == kinds


# Go's manner is omitted, since this peer cannot talk to a peer with that manner.
@pytest.mark.parametrize(
    ("scheme", "spelling"),
    [
        ("tcp", Spelling("json", SELECTOR, PLAIN)),
        ("ws", Spelling("cbor", SELECTOR, JAVASCRIPT)),
        ("unix", Spelling("cbor", SHORT, NARROW)),
    ],
)
@synchronous
async def test_it_passes_against_itself(scheme: str, spelling: Spelling) -> None:
    async with serving(scheme, spelling, interop(spelling.dialect.callback_suffix)) as address:
        await check_all(await dial(address), spelling)


@synchronous
async def test_it_passes_against_itself_in_a_child() -> None:
    async with running(*python("e2e.qtalk.functions"), "json", "short", "plain") as child:
        await check_all(of_child(child), Spelling("json", SHORT, JAVASCRIPT))
        assert await asyncio.wait_for(child.wait(), PATIENCE) == 0
