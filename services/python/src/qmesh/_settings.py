"""The settings with which this process starts its node."""

import os
import sys
from collections.abc import Mapping, Sequence
from dataclasses import dataclass, replace
from pathlib import Path
from typing import TypeAlias

Setting: TypeAlias = str | int | float | bool | os.PathLike[str] | Sequence[str] | None
#: Long enough for a supervisor to replace all of its workers.
SUPERVISED_LINGER_MS = 5000


@dataclass(frozen=True)
class Settings:
    flags: tuple[str, ...] = ()
    default_name: str | None = None
    linger_ms: int | None = None
    #: A test's node ignores the settings of the program and of the environment.
    is_pinned: bool = False

    def command(self) -> list[str]:
        return ["host", f"--default-name={self.default_name or name_of('__main__')}", *self.flags]

    def environment(self) -> dict[str, str]:
        return {name: value for name, value in os.environ.items() if not (self.is_pinned and name.startswith("QMESH_"))}

    def linger(self) -> int:
        if self.linger_ms is not None:
            return self.linger_ms
        return SUPERVISED_LINGER_MS if _is_supervised() else 0


current = Settings()


def configure(*, flags: Sequence[str] = (), linger_ms: int | None = None, **settings: Setting) -> None:
    """Sets the flags of `qmesh host` for this process, before its first call: `data_dir="state"` is `--data-dir=state`.

    A list repeats its flag, and True is a flag without a value. `linger_ms` is how long the node outlives its last worker.
    """
    global current
    if not current.is_pinned:
        current = replace(current, flags=(*flags_of(settings), *flags) or current.flags, linger_ms=current.linger_ms if linger_ms is None else linger_ms)


def name_after(module: str) -> None:
    """Names the node after a module, unless an earlier service has named it."""
    global current
    if current.default_name is None:
        current = replace(current, default_name=name_of(module))


def flags_of(settings: Mapping[str, Setting]) -> list[str]:
    flags = []
    for name, value in settings.items():
        flag = "--" + name.strip("_").replace("_", "-")
        if value is True:
            flags.append(flag)
        elif value is False:
            flags.append(f"{flag}=false")
        elif value is not None:
            values = value if isinstance(value, Sequence) and not isinstance(value, str) else [value]
            flags += [f"{flag}={os.fspath(each) if isinstance(each, os.PathLike) else each}" for each in values]
    return flags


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
    multiprocessing = sys.modules.get("multiprocessing")
    return "uvicorn._subprocess" in sys.modules and multiprocessing is not None and multiprocessing.parent_process() is not None
