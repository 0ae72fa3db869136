"""Decides how much the node logs, and how that reaches standard error."""

import contextlib
import logging
import os
import selectors
import stat
import sys
from collections.abc import Mapping
from pathlib import Path
from typing import IO

from ._settings import Settings

#: The node keeps the workers' records for `qmesh logs`, and does not print them. The default filter silences mDNS too.
QUIET_FILTER = "warn,qmesh_worker=info,mdns_sd=off"
STANDARD_ERROR = 2


def quieted(settings: Settings, environment: Mapping[str, str]) -> dict[str, str]:
    """The environment in which the node of a script logs only warnings and errors, unless the user has set a filter."""
    # `--log` and `QMESH_LOG` override `RUST_LOG`, but the settings file does not.
    if settings.is_quiet() and not environment.get("RUST_LOG") and not _file_has_filter(settings):
        return {**environment, "RUST_LOG": QUIET_FILTER}
    return dict(environment)


def _file_has_filter(settings: Settings) -> bool:
    file = settings.file()
    return file is None or bool(file.get("log"))


def needs_relay(settings: Settings) -> bool:
    """Whether the node must not inherit standard error: the reader of a pipe would wait for a node that outlives this process."""
    if settings.role == "server" or settings.has_successors():
        return False
    try:
        status = os.fstat(STANDARD_ERROR)
    except OSError:
        return False
    is_journal = os.environ.get("JOURNAL_STREAM") == _identity(status)
    return not is_journal and (stat.S_ISFIFO(status.st_mode) or stat.S_ISSOCK(status.st_mode))


def share(log: IO[bytes], socket_path: str) -> None:
    """Tells the node's other workers that its standard error is a pipe which this process reads only while it lives."""
    try:
        _note_beside(socket_path).write_text(_identity(os.fstat(log.fileno())))
    # The relay closes the pipe if the node has ended.
    except (OSError, ValueError) as error:
        logging.getLogger("qmesh").warning("the node's log will end with this process, except in `qmesh logs`: %s", error)


def join(pid: int, socket_path: str) -> IO[bytes] | None:
    """Opens the pipe of a node that another worker has started and `share`s. Each line reaches one of its readers."""
    pipe = Path(f"/proc/{pid}/fd/{STANDARD_ERROR}")
    try:
        if sys.platform != "linux" or _note_beside(socket_path).read_text() != _identity(pipe.stat()):
            return None
        return open(os.open(pipe, os.O_RDONLY | os.O_NONBLOCK), "rb", buffering=0)
    except FileNotFoundError:
        return None
    except OSError as error:
        logging.getLogger("qmesh").warning("this process cannot copy the node's log, so read it with `qmesh logs`: %s", error)
        return None


def _note_beside(socket_path: str) -> Path:
    return Path(socket_path).with_name("host.relay")


def _identity(status: os.stat_result) -> str:
    return f"{status.st_dev}:{status.st_ino}"


def relay(log: IO[bytes]) -> None:
    """Copies the node's log to standard error, until the node or this process ends."""
    with log:
        while chunk := _read(log):
            # A failure has nowhere to be reported, and the node would block if the reading stopped.
            with contextlib.suppress(OSError):
                while chunk:
                    chunk = chunk[os.write(STANDARD_ERROR, chunk) :]


def _read(log: IO[bytes]) -> bytes:
    # A joined pipe does not block, because that would stop all of gevent's greenlets.
    while (chunk := log.read(1 << 16)) is None:
        with selectors.DefaultSelector() as selector:
            selector.register(log, selectors.EVENT_READ)
            selector.select()
    return chunk
