"""Finds the attributes of an entity that look like fields, but are not stored, because they have no hint."""

import logging
from typing import Any

from ._analysis import hints_of
from ._comparison import are_equal
from ._errors import InvalidValueError
from ._plain import is_model

_REMEDY = "give it a type hint, or start its name with `_` if it need not last"


class UnhintedAttributes:
    def __init__(self, cls: type) -> None:
        # pydantic refuses such attributes itself.
        names = [] if is_model(cls) else [name for name in dir(cls) if not name.startswith("_") and _is_data(cls, name)]
        hints = hints_of(cls, cls) if names else {}
        self._names = []
        for name in names:
            if name in hints:
                continue
            if (value := getattr(cls, name)) is None or (type(value) in (list, dict, set) and not value):
                # It is as likely to be a cache as a field, so using it is no error.
                logging.getLogger("qmesh").warning("%s.%s is not stored; %s", cls.__name__, name, _REMEDY)
            else:
                self._names.append(name)

    def check(self, entity: Any, read: Any) -> None:
        """Refuses an assignment that the next turn would not see. `read` has its own value if `__post_init__` derives one."""
        for name in self._names:
            if name in getattr(entity, "__dict__", ()) and name not in vars(read) and not are_equal(getattr(entity, name), getattr(read, name)):
                raise InvalidValueError(f"this attribute would not be stored; {_REMEDY}", f".{name}")


def _is_data(cls: type, name: str) -> bool:
    return any(name in vars(base) and not hasattr(vars(base)[name], "__get__") for base in cls.__mro__)
