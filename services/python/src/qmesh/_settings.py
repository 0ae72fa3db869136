"""The settings with which this process starts its node."""

import os
import re
import sys
import tomllib
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import Any, Literal, TypeAlias

Setting: TypeAlias = str | int | float | bool | os.PathLike[str] | Sequence[str] | None
#: A caller has served nothing, a provider has entered `serve`, and a server does nothing but `run`.
Role: TypeAlias = Literal["caller", "provider", "server"]
#: Long enough for a supervisor to replace all of its workers.
SUPERVISED_LINGER_MS = 5000
#: The node refuses a larger settings file.
FILE_BYTES_MAX = 16 << 20


@dataclass(frozen=True)
class Settings:
    flags: tuple[str, ...] = ()
    default_name: str | None = None
    linger_ms: int | None = None
    #: A test's node ignores the settings of the program and of the environment.
    is_pinned: bool = False
    role: Role = "caller"

    def name(self) -> str:
        """The node's name, unless a setting or a certificate has one."""
        return self.default_name or name_of("__main__")

    def command(self) -> list[str]:
        return ["host", f"--default-name={self.name()}", *self.flags]

    def environment(self) -> dict[str, str]:
        return {name: value for name, value in os.environ.items() if not (self.is_pinned and name.startswith("QMESH_"))}

    def linger(self) -> int:
        if self.linger_ms is not None:
            return self.linger_ms
        return SUPERVISED_LINGER_MS if _is_supervised() else 0

    def file(self) -> dict[str, Any] | None:
        """The settings of the file, or None if only the node can read it."""
        path = Path(self._given("config") or "qmesh.toml")
        if not path.exists():
            return {}
        # Reading a pipe would leave nothing for the node.
        if not path.is_file() or path.stat().st_size > FILE_BYTES_MAX:
            return None
        try:
            return tomllib.loads(path.read_text(encoding="utf-8"))
        except (OSError, ValueError):
            # The node explains what is wrong with the file.
            return None

    def _given(self, name: str) -> str | None:
        flag = _flag_of(name)
        words = _by_flag(self.flags).get(flag)
        return words[-1].removeprefix(f"{flag}=") if words else self.environment().get(f"QMESH_{name.upper()}")

    def has_successors(self) -> bool:
        """Whether this process is one of a pool or of a supervisor, whose other processes go on using its node."""
        return self.linger() > 0 or _is_forked or _is_child_of_multiprocessing()

    def is_quiet(self) -> bool:
        """Whether this process is a script that only calls, to which the node's routine events are noise."""
        return self.role == "caller" and not self.is_pinned and not self.has_successors()


current = Settings()
_is_forked = False


def configure(*, flags: Sequence[str] = (), linger_ms: int | None = None, **settings: Setting) -> None:
    """Sets the flags of `qmesh host` for this process, before its first call: `data_dir="state"` is `--data-dir=state`.

    A list repeats its flag, and True is a flag without a value. `linger_ms` is how long the node outlives its last worker.
    Each setting replaces its own earlier value, and keeps the other settings. None changes nothing.
    """
    global current
    if current.is_pinned:
        return
    # An empty list has no flag, but still replaces the earlier values.
    replaced: dict[str, list[str]] = {_flag_of(name): [] for name, value in settings.items() if value is not None}
    given = (*flags_of(settings), *flags)
    merged = _by_flag(current.flags) | replaced | _by_flag(given)
    current = replace(current, flags=tuple(word for words in merged.values() for word in words))
    if linger_ms is not None:
        current = replace(current, linger_ms=linger_ms)


def take_role(role: Role) -> None:
    """Notes that this process serves. `run` enters `serve`, so the first role stays."""
    global current
    if current.role == "caller" and not current.is_pinned:
        current = replace(current, role=role)


def name_after(module: str) -> None:
    """Names the node after a module, unless an earlier service has named it."""
    global current
    if current.default_name is None:
        current = replace(current, default_name=name_of(module))


def flags_of(settings: Mapping[str, Setting]) -> list[str]:
    flags = []
    for name, value in settings.items():
        flag = _flag_of(name)
        if value is True:
            flags.append(flag)
        elif value is False:
            flags.append(f"{flag}=false")
        elif value is not None:
            values = value if isinstance(value, Sequence) and not isinstance(value, str) else [value]
            flags += [f"{flag}={os.fspath(each) if isinstance(each, os.PathLike) else each}" for each in values]
    return flags


def _flag_of(name: str) -> str:
    return "--" + name.strip("_").replace("_", "-")


def _by_flag(words: Sequence[str]) -> dict[str, list[str]]:
    """Groups the words of a command line. A value that is a word of its own belongs to the flag before it."""
    groups: dict[str, list[str]] = {}
    flag = ""
    for word in words:
        if match := re.match(r"--[^=]+|-[a-zA-Z]", word):
            flag = match[0]
        groups.setdefault(flag, []).append(word)
    return groups


def name_of(module: str) -> str:
    """The stem of a module's file, which is the same whether it is imported or run."""
    file = getattr(sys.modules.get(module), "__file__", None)
    if not file or file.startswith("<"):
        return "python"
    path = Path(file).absolute()
    return path.parent.name if path.stem in ("__init__", "__main__") else path.stem


def _is_supervised() -> bool:
    if "gunicorn.arbiter" in sys.modules and os.environ.get("SERVER_SOFTWARE", "").startswith("gunicorn"):
        return True
    return "uvicorn._subprocess" in sys.modules and _is_child_of_multiprocessing()


def _is_child_of_multiprocessing() -> bool:
    multiprocessing = sys.modules.get("multiprocessing")
    return multiprocessing is not None and multiprocessing.parent_process() is not None


def _after_fork() -> None:
    global _is_forked
    _is_forked = True


if sys.platform != "win32":
    os.register_at_fork(after_in_child=_after_fork)
