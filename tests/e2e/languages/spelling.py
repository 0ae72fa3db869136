"""Python's side of the method `spell`."""

import math
import struct
from typing import Any


def spell(sample: Any) -> list[str]:
    return [
        f"integers {sample.int32} {sample.uint32} {sample.int64} {sample.uint64}",
        f"real {'nan' if math.isnan(sample.real) else struct.pack('>d', sample.real).hex()}",
        f"text {sample.text.encode().hex()}",
        f"data {sample.data.hex()}",
        *(f"name {key.encode().hex()} {value}" for key, value in sample.by_name.items()),
        *(f"number {key}" for key in sample.by_number),
    ]
