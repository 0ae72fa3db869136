"""Starts or finds the node, and greets it. All of this blocks, so it runs outside the event loop."""

import contextlib
import os
import socket
import subprocess
import sys
import threading
import time
import weakref
from dataclasses import dataclass
from typing import IO

import msgspec

from . import _binary, _frames, _node_log
from ._errors import StartError
from ._settings import Settings

#: A node that is shutting down refuses workers, so each attempt but the first follows the end of a node.
ATTEMPTS_MAX = 20
GREETING_SECONDS = 30
GREETING_BYTES_MAX = 1 << 16
#: How long a worker waits for its node after it has left. The node's drain timeout normally ends this earlier.
LEAVING_SECONDS = 600
#: How long a node that no longer listens may take to exit.
EXIT_SECONDS = 5
#: No ordinary call reaches this id.
LEAVE_ID = 2**53 - 1
LEAVE: tuple[object, ...] = (_frames.CALL, LEAVE_ID, "", "leave", None, None, {})

_sockets: weakref.WeakSet[socket.socket] = weakref.WeakSet()
#: The pipes of the logs that this process relays.
_logs: weakref.WeakSet[IO[bytes]] = weakref.WeakSet()
#: The threads that wait for the nodes that this process has started, by process id.
_reapers: dict[int, threading.Thread] = {}
#: The process ids of the nodes that others have started, and whose logs this process relays.
_joined: set[int] = set()


class Address(msgspec.Struct):
    token: str
    pid: int
    unix: str | None = None
    tcp: str | None = None

    def connect(self) -> socket.socket:
        host, _, port = (self.tcp or "").rpartition(":")
        connected = socket.socket(socket.AF_UNIX if self.unix else socket.AF_INET)
        _sockets.add(connected)
        try:
            connected.settimeout(GREETING_SECONDS)
            connected.connect(self.unix or (host, int(port)))
            if not self.unix:
                connected.setsockopt(socket.IPPROTO_TCP, socket.TCP_NODELAY, 1)
        except OSError:
            connected.close()
            raise
        return connected


@dataclass
class Attachment:
    socket: socket.socket
    address: Address
    welcome: _frames.Welcomed

    def leave(self) -> None:
        """Leaves without an event loop."""
        with contextlib.suppress(OSError), self.socket.dup() as blocking:
            blocking.settimeout(LEAVING_SECONDS)
            blocking.sendall(_frames.encode(LEAVE))
            while blocking.recv(1 << 16):
                pass
        self.reap()

    def sever(self) -> None:
        """Disconnects from any thread, as if this worker had died."""
        with contextlib.suppress(OSError):
            self.socket.shutdown(socket.SHUT_RDWR)

    def reap(self) -> None:
        """Waits for the exit of a node that this process has started, unless it stays for other workers."""
        if reaper := _reapers.get(self.address.pid):
            try:
                self.address.connect().close()
            except OSError:
                reaper.join(EXIT_SECONDS)


def attach(settings: Settings, known: Address | None = None) -> Attachment:
    """Tries a `known` address first, which saves running `qmesh host`."""
    problem = ""
    for attempt in range(ATTEMPTS_MAX):
        address = known if known and attempt == 0 else _run_host(settings)
        try:
            attachment = _greet(address, settings)
        except ConnectionError as error:
            problem = str(error)
        except FileNotFoundError:
            problem = f"{address.unix} does not exist"
        except (OSError, msgspec.MsgspecError) as error:
            raise StartError(f"the node with the process id {address.pid} does not answer as a host: {error}") from None
        else:
            if not settings.is_quiet():
                _join_log(address)
            return attachment
        time.sleep(0.02 * attempt)
    raise StartError(f"the node does not accept workers: {problem}")


def _run_host(settings: Settings) -> Address:
    command = [str(_binary.path()), *settings.command()]
    process = _spawn(command, settings)
    if process.stderr is not None:
        _logs.add(process.stderr)
    reaper = _reapers[process.pid] = threading.Thread(target=_wait_for, args=[process], name="qmesh-node", daemon=True)
    reaper.start()
    assert process.stdout is not None
    with process.stdout:
        line = process.stdout.readline()
    if not line:
        reaper.join(EXIT_SECONDS)
        raise StartError(f"`qmesh host` exited with status {process.wait()}; it has written the reason to standard error")
    try:
        address = msgspec.json.decode(line, type=Address)
    except msgspec.MsgspecError:
        process.kill()
        process.wait()
        raise StartError(f"{command[0]} did not print the address of a node; is it a qmesh binary of this package's version?") from None
    if process.stderr is not None and address.pid == process.pid and address.unix:
        _node_log.share(process.stderr, address.unix)
    return address


def _join_log(address: Address) -> None:
    """Relays the log of a node that may outlive the process which started it."""

    def relay(log: IO[bytes]) -> None:
        _node_log.relay(log)
        _joined.discard(address.pid)

    if address.unix and address.pid not in _reapers and address.pid not in _joined and (log := _node_log.join(address.pid, address.unix)):
        _joined.add(address.pid)
        _logs.add(log)
        threading.Thread(target=relay, args=[log], name="qmesh-log", daemon=True).start()


def _spawn(command: list[str], settings: Settings) -> "subprocess.Popen[bytes]":
    # The node has its own process group, so that Ctrl-C reaches only the workers, which then leave.
    if sys.platform == "win32":
        creationflags, process_group = subprocess.CREATE_NEW_PROCESS_GROUP, None
    else:
        creationflags, process_group = 0, 0
    try:
        return subprocess.Popen(
            command,
            # A buffer has a lock, which the relay would hold during a fork.
            bufsize=0,
            stdin=subprocess.DEVNULL,
            stdout=subprocess.PIPE,
            stderr=subprocess.PIPE if _node_log.needs_relay(settings) else None,
            env=_node_log.quieted(settings, settings.environment()),
            creationflags=creationflags,
            process_group=process_group,
        )
    except OSError as error:
        raise StartError(f"cannot run {command[0]}: {error}") from None


def _wait_for(process: "subprocess.Popen[bytes]") -> None:
    if process.stderr is not None:
        _node_log.relay(process.stderr)
    process.wait()
    _reapers.pop(process.pid, None)


def _greet(address: Address, settings: Settings) -> Attachment:
    hello = {"version": _frames.VERSION, "token": address.token, "language": "python", "pid": os.getpid(), "linger_ms": settings.linger()}
    with contextlib.ExitStack() as on_error:
        connected = on_error.enter_context(address.connect())
        connected.sendall(_frames.encode((_frames.HELLO, hello)))
        answer = _frames.decode(_receive(connected, min(int.from_bytes(_receive(connected, 4)), GREETING_BYTES_MAX)))
        if not isinstance(answer, _frames.Welcome):
            raise StartError(f"the node has rejected this worker: {getattr(answer, 'message', answer)}")
        on_error.pop_all()
    return Attachment(connected, address, answer.body)


def _receive(connected: socket.socket, length: int) -> bytes:
    received = b""
    while len(received) < length:
        if not (more := connected.recv(length - len(received))):
            raise ConnectionResetError("it has closed the connection")
        received += more
    return received


def _after_fork() -> None:
    """Closes the child's copies of the connections and logs. Their descriptors stay taken, because inherited objects still own them."""
    _reapers.clear()
    _joined.clear()
    descriptors = [each.fileno() for each in _sockets if each.fileno() >= 0]
    descriptors += [each.fileno() for each in _logs if not each.closed]
    _sockets.clear()
    _logs.clear()
    if descriptors:
        with open(os.devnull, "rb") as nothing:
            for descriptor in descriptors:
                os.dup2(nothing.fileno(), descriptor, inheritable=False)


if sys.platform != "win32":
    os.register_at_fork(after_in_child=_after_fork)
