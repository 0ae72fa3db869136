"""Finds state that a program has stored while its last settings discarded the earlier ones, as they did before they merged."""

import logging
from dataclasses import replace
from pathlib import Path

from ._errors import StartError
from ._settings import Settings


def check(settings: Settings) -> None:
    """Refuses to start without the program's state, and warns if that cannot be told."""
    if not settings.last_flags:
        return
    former = replace(settings, flags=settings.last_flags)
    old, new = _folder_of(former), _folder_of(settings)
    if not any(old.glob("*.db")):
        return
    if old != new and not any(new.glob("*.db")):
        raise StartError(
            f"the node would start empty in {new}, but {old} has state, from when a later `configure`, `serve` or `run` discarded earlier settings. "
            f"To keep it, {_remedy(old, new)}, or remove the earlier `data_dir` and `name`. To start empty, delete {old}"
        )
    if settings.effective("state_store") != former.effective("state_store"):
        logging.getLogger("qmesh").warning(
            "the setting `state_store` used to be discarded by later settings, and now applies, so the state files in %s are not used; "
            "move them with `qmesh backup` and `qmesh restore`, or remove that setting",
            old,
        )


def _folder_of(settings: Settings) -> Path:
    return Path(settings.effective("data_dir") or ".qmesh", "nodes", settings.effective("name") or settings.name()).resolve()


def _remedy(old: Path, new: Path) -> str:
    # A store opens only with the certificate authority of its data directory.
    steps = [f"move everything in {old.parents[1]} to {new.parents[1]}"] if old.parent != new.parent else []
    if old.name != new.name:
        steps.append(f"move the files *.db* and *.json from {new.with_name(old.name)} to {new}")
    return ", then ".join(steps)
