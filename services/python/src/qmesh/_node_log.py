"""Decides how much the node logs, and how that reaches standard error."""

import contextlib
import os
import stat
import tomllib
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
    if settings.is_quiet() and not environment.get("RUST_LOG") and not _file_has_filter(settings, environment):
        return {**environment, "RUST_LOG": QUIET_FILTER}
    return dict(environment)


def _file_has_filter(settings: Settings, environment: Mapping[str, str]) -> bool:
    path = Path(settings.value_of("--config") or environment.get("QMESH_CONFIG") or "qmesh.toml")
    try:
        # Reading a pipe would leave nothing for the node.
        return bool(tomllib.loads(path.read_text(encoding="utf-8")).get("log")) if path.is_file() else path.exists()
    except (OSError, ValueError):
        # The node explains what is wrong with the file.
        return True


def needs_relay(settings: Settings) -> bool:
    """Whether the node must not inherit standard error: the reader of a pipe would wait for a node that outlives this process."""
    if settings.role == "server" or settings.has_successors():
        return False
    try:
        mode = os.fstat(STANDARD_ERROR).st_mode
    except OSError:
        return False
    return stat.S_ISFIFO(mode) or stat.S_ISSOCK(mode)


def relay(log: IO[bytes]) -> None:
    """Copies the node's log to standard error, until the node or this process ends."""
    with log:
        while chunk := log.read(1 << 16):
            # A failure has nowhere to be reported, and the node would block if the reading stopped.
            with contextlib.suppress(OSError):
                while chunk:
                    chunk = chunk[os.write(STANDARD_ERROR, chunk) :]
