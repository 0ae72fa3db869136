"""How the node repeats and limits a step or a call."""

from collections.abc import Sequence
from dataclasses import KW_ONLY, dataclass
from typing import Any, TypedDict

from ._calls import Duration, milliseconds


@dataclass(frozen=True)
class Limit:
    """Limits the attempts of steps and calls on all instances. One workflow shares it by name."""

    name: str
    _: KW_ONLY
    #: Counts the attempts of each tenant separately.
    per: str | None = None
    concurrency: int | None = None
    #: A count of attempts, and the period in which they may start.
    rate: tuple[int, Duration] | None = None


class PolicyOptions(TypedDict, total=False):
    """The options of `Flow.with_policy`. None is the same as leaving one out."""

    #: Limits the failed attempts.
    attempts: int | None
    #: The first and the longest delay between attempts.
    backoff: tuple[Duration, Duration] | None
    #: Limits one attempt of a step.
    timeout: Duration | None
    #: Limits the time between two heartbeats of a step.
    heartbeat_timeout: Duration | None
    #: Limits the operations with this name on one instance.
    concurrency: int | None
    limits: Sequence[Limit] | None


def policy_of(options: PolicyOptions) -> dict[str, Any]:
    known = PolicyOptions.__optional_keys__
    if unknown := options.keys() - known:
        raise TypeError(f"unknown option {min(unknown)!r}; the options are {', '.join(sorted(known))}")
    given: dict[str, Any] = {name: value for name, value in options.items() if value is not None}
    policy = {name: positive(given[name], name) for name in ("attempts", "concurrency") if name in given}
    durations = {
        f"{name}_ms": period(given[name], name) for name in ("timeout", "heartbeat_timeout") if name in given
    }
    sent: dict[str, Any] = policy | durations
    if "backoff" in given:
        first, longest = given["backoff"]
        sent["backoff_ms"] = [period(first, "backoff"), period(longest, "backoff")]
    if "limits" in given:
        sent["limits"] = [_limit(limit) for limit in given["limits"]]
    return sent


def positive(count: int, name: str) -> int:
    if not isinstance(count, int) or count < 1:
        raise ValueError(f"{name} must be an integer of at least 1, not {count!r}")
    return count


def period(duration: Duration, name: str) -> int:
    if (ms := milliseconds(duration)) == 0:
        raise ValueError(f"{name} must be above zero, not {duration!r}")
    return ms


def _limit(limit: Limit) -> dict[str, Any]:
    sent: dict[str, Any] = {"name": limit.name}
    if limit.per is not None:
        sent["per"] = str(limit.per)
    if limit.concurrency is not None:
        sent["concurrency"] = positive(limit.concurrency, "the concurrency of a limit")
    if limit.rate is not None:
        count, duration = limit.rate
        sent["rate"] = [positive(count, "the count of a rate"), period(duration, "the period of a rate")]
    return sent
