"""The shared vectors, and framing."""

import asyncio
import json
import socket
from typing import Any

import msgspec
import pytest
from qmesh import _frames
from qmesh._attachment import Address, Attachment
from qmesh._connection import Connection
from support import ROOT


def revive(value: dict[str, Any]) -> Any:
    return bytes.fromhex(value["$bin"]) if value.keys() == {"$bin"} else value


def test_the_vectors_are_encoded_and_decoded() -> None:
    vectors = json.loads((ROOT / "docs/protocol/workers.json").read_text(), object_hook=revive)
    assert {vector["frame"][0] for vector in vectors} == set(range(1, 15))
    for vector in vectors:
        data, frame = bytes.fromhex(vector["hex"]), vector["frame"]
        assert _frames.encode(tuple(frame)) == data, vector["name"]
        if frame[0] == _frames.WELCOME:
            assert _frames.decode(data[4:]) == _frames.Welcome(_frames.Welcomed(frame[1]["node"], frame[1]["frame_bytes_max"]))
        elif frame[0] not in (_frames.HELLO, _frames.CALL, _frames.PONG, _frames.LOG):
            read = msgspec.msgpack.decode(msgspec.msgpack.encode(_frames.decode(data[4:])))
            assert read[: len(frame)] == frame[: len(read)], vector["name"]


async def connect() -> tuple[Connection, socket.socket]:
    ours, theirs = socket.socketpair()
    connection = Connection(Attachment(ours, Address("", 0), _frames.Welcomed("test", 1000)))
    await asyncio.get_running_loop().create_connection(lambda: connection, sock=ours)
    return connection, theirs


@pytest.mark.parametrize("size", [1, 3, 7, 1000])
async def test_frames_may_be_split_anywhere_and_have_further_elements(size: int) -> None:
    connection, peer = await connect()
    answers = connection.calls = {id: connection.loop.create_future() for id in (1, 3, 5)}
    waiting, data = list(answers.values()), b"".join(_frames.encode((_frames.REPLY, id, "x" * id, None, "new")) for id in answers)
    for start in range(0, len(data), size):
        connection.data_received(data[start : start + size])
    assert [msgspec.msgpack.decode(each.result()) for each in waiting] == ["x", "xxx", "xxxxx"]
    peer.close()
    await connection.closed


@pytest.mark.parametrize("data", [b"\0\0\0\0", b"\0\0\0\1\xc1", b"\0\1\0\0", _frames.encode((99,)), _frames.encode((_frames.REPLY, "one"))])
async def test_a_malformed_frame_closes_the_connection(data: bytes) -> None:
    connection, peer = await connect()
    with peer:
        peer.sendall(data)
        await connection.closed
