"""Judges the ledger of a soak, and draws its charts: python -m e2e.soak.verdict OUTPUT"""

import itertools
import sys
from collections import Counter
from collections.abc import Iterator
from pathlib import Path
from statistics import median

from e2e.soak import charts
from e2e.soak.ledger import Entry, Ledger

# The longest time without a confirmation, in seconds. It covers a fault and an expiring lease.
STALL_MAX = 90
# The seconds from a lost publication's confirmation to the notice of the gap, which may overtake it.
NOTICE_MIN, NOTICE_MAX = -2, 30
# The longest time from a new primary to a write on each shard, as in tests/e2e/failover/test_patroni.py.
RESUMPTION_MAX = 15
# The share of a workload's attempts that may fail, although one host after another has faults.
ERROR_BUDGETS = {"routes": 0.05}
# A run that lacks one of these has not tested it.
OPERATIONS = ("upgrade", "extension", "crash", "failover", "rotation", "renewal", "rollout", "backup", "logs", "history", "restore")
# In a shorter steady phase, buffers and retention windows are still filling.
STEADY_MIN = 30 * 60
# A resource may grow by this fraction, plus its noise. That of the files covers the last 16 rollouts, which each node stores.
GROWTH_MAX = 0.05
NOISE = {
    # Under a paced load, the retained traces take longer than the run to reach their limit.
    "heap without traces": 2**19,
    "memory of Python": 2**19,
    # When new traces come from another thread, the arena that had the evicted ones keeps up to 8 MiB as free memory.
    "memory without traces": 2**23,
    "descriptors": 2,
    "threads": 2,
    "tasks": 5,
    "files": 1,
    "file bytes": 2**14,
    "rows": 30,
    "table bytes": 2**16,
    "connections": 1,
}


def judge(folder: Path) -> None:
    ledger = Ledger(folder)
    charts.draw(ledger, folder)
    print(", ".join(f"{count} {name}" for name, count in Counter(entry.subject for entry in ledger.select("action")).items()))
    findings = [f"{entry.subject} at {entry.time:.0f} s: {entry.value}" for entry in ledger.select("finding")]
    findings += ineffective_faults(ledger)
    findings += [f"no {operation} was done" for operation in OPERATIONS if not ledger.select("action", operation)]
    findings += slow_failovers(ledger)
    findings += spent_budgets(ledger)
    print(f"backups: {len(ledger.select('backup', 'written'))} written, {len(ledger.select('backup', 'refused'))} refused")
    for workload in ledger.workloads:
        findings += [f"{workload}: {finding}" for finding in (*exactly_once(ledger, workload), *progress(ledger, workload))]
    if ledger.phases["calm"] - ledger.phases["steady"] < STEADY_MIN:
        print("The run is too short to judge the growth of resources.")
        if ledger.phases["end"] > 2 * STEADY_MIN - 60:
            findings.append("the restarts have taken more than half of the hour")
    else:
        findings += [f"{resource}: {finding}" for resource in NOISE for finding in growth(ledger, resource)]
    if findings:
        sys.exit("\n".join(["soak: failed", *findings]))
    print("soak: passed")


def ineffective_faults(ledger: Ledger) -> list[str]:
    dropped: Counter[str] = Counter()
    for entry, action in itertools.pairwise(entry for entry in ledger.entries if entry.kind in ("dropped", "action")):
        if entry.kind == "dropped":
            dropped[action.subject] += entry.value
    return [f"{fault} has never dropped a packet" for fault, packets in dropped.items() if not packets]


def slow_failovers(ledger: Ledger) -> Iterator[str]:
    for entry in ledger.select("resumption"):
        print(f"failover: writes resume after {entry.value} s")
        if entry.value > RESUMPTION_MAX:
            yield f"failover at {entry.time:.0f} s: writes resume only after {entry.value} s"


def spent_budgets(ledger: Ledger) -> Iterator[str]:
    for workload, budget in ERROR_BUDGETS.items():
        failed = len(ledger.select("failure", workload))
        attempts = failed + len(ledger.select("confirmed", workload))
        if failed > budget * attempts:
            yield f"{workload}: {failed} of {attempts} attempts have failed, which is over {budget:.0%}"


def exactly_once(ledger: Ledger, workload: str) -> Iterator[str]:
    confirmed, unknown, effects = (Counter(entry.value for entry in ledger.select(kind, workload)) for kind in ("confirmed", "unknown", "effect"))
    missing = confirmed - effects
    print(f"{workload}: {confirmed.total()} confirmed, {missing.total()} missing, {len(ledger.select('failure', workload))} failed attempts", end=", ")
    absent = [entry for entry in ledger.select("confirmed", workload) if entry.value in missing]
    if lost := [entry.value for entry in absent if not is_announced(ledger, entry)]:
        yield f"{len(lost)} lost, such as {lost[:5]}"
    if extra := list(effects - confirmed - unknown):
        yield f"{len(extra)} doubled or never confirmed, such as {extra[:5]}"


def is_announced(ledger: Ledger, lost: Entry) -> bool:
    """Whether a timely notice stands where the publication is missing: between the nearest ones of its host that arrived."""
    if not ledger.select("gap", lost.subject):
        return False
    has_notice = False
    for entry in (entry for entry in ledger.entries if entry.subject == lost.subject):
        if entry.kind == "gap":
            has_notice |= NOTICE_MIN < entry.time - lost.time < NOTICE_MAX
        elif entry.kind == "effect" and entry.value[0] == lost.value[0]:
            if int(entry.value[1:]) > int(lost.value[1:]):
                break
            has_notice = False
    return has_notice


def progress(ledger: Ledger, workload: str) -> Iterator[str]:
    # An effect starts with its host, or with the key of its counter.
    times: dict[str, list[float]] = {}
    for entry in ledger.select("confirmed", workload):
        times.setdefault(entry.value[0], []).append(entry.time)
    began = next((entry.time for entry in ledger.select("start", workload)), 0)
    pauses = (pair for own in times.values() or [[]] for pair in itertools.pairwise([began, *own, ledger.phases["end"]]))
    stall, start = max((after - before, before) for before, after in pauses)
    print(f"longest stall {stall:.0f} s")
    if stall > STALL_MAX or not times:
        yield f"no progress for {stall:.0f} s, from {start:.0f} s"
    if late := [entry.value for entry in ledger.select("failure", workload) if entry.time > ledger.phases["calm"]]:
        yield f"{len(late)} failures without a fault, such as {late[0]}"


def growth(ledger: Ledger, resource: str) -> Iterator[str]:
    """Compares the medians of the middle and the last third of the steady phase."""
    end = ledger.phases["calm"]
    third, totals = (end - ledger.phases["steady"]) / 3, [0.0, 0.0]
    for owner, samples in ledger.series(resource).items():
        # Rollouts replace the clocks.
        if owner.startswith("clock"):
            continue
        windows = [[amount for time, amount in samples if start <= time < start + third] for start in (end - 2 * third, end - third)]
        if not all(windows):
            yield f"{owner} has no samples"
            continue
        before, after = map(median, windows)
        totals = [totals[0] + before, totals[1] + after]
        if after > before * (1 + GROWTH_MAX) + NOISE[resource]:
            yield f"{owner} grows from {before:,.0f} to {after:,.0f}"
    print(f"{resource}: {totals[0]:,.0f}, then {totals[1]:,.0f}")
    if not all(totals):
        yield "no samples"


if __name__ == "__main__":
    judge(Path(sys.argv[1]))
