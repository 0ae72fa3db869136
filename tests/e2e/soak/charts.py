"""Draws the memory and the failures of a soak as SVG, in rows over one time axis."""

import math
from collections import Counter
from pathlib import Path

from e2e.soak.ledger import Ledger

LEFT, WIDTH, RIGHT, TOP = 120, 620, 160, 60
BLUE, ORANGE, RED, GRAY = "#2a6fbb", "#d9822b", "#c0392b", "#667085"
BIN_SECONDS = 10


class Chart:
    def __init__(self, ledger: Ledger, title: str) -> None:
        self.phases, self.bottom = ledger.phases, TOP
        self.parts = [f'<text x="10" y="22" font-size="14" font-weight="bold">{title}</text>']

    def x(self, time: float) -> float:
        return round(LEFT + WIDTH * min(1, time / self.phases["end"]), 1)

    def text(self, x: float, y: float, text: str, colour: str = "#222") -> None:
        self.parts.append(f'<text x="{x}" y="{y}" fill="{colour}">{text}</text>')

    def path(self, steps: str, colour: str, width: float = 1) -> None:
        self.parts.append(f'<path d="{steps}" fill="none" stroke="{colour}" stroke-width="{width}"/>')

    def row(self, label: str, height: int, note: str = "") -> None:
        self.bottom += height
        self.path(f"M{LEFT} {self.bottom}h{WIDTH}", "#ccc")
        self.text(10, self.bottom - 3, label)
        if note:
            self.text(LEFT + WIDTH + 10, self.bottom - 3, note, GRAY)

    def save(self, file: Path) -> None:
        for minute in range(0, int(self.phases["end"] / 60) + 1, max(1, round(self.phases["end"] / 360))):
            self.text(self.x(minute * 60) - 4, self.bottom + 18, f"{minute} min", GRAY)
        for phase in ("upgrade", "steady", "calm"):
            self.path(f"M{self.x(self.phases[phase])} {TOP - 22}V{self.bottom}", "#ccc")
            self.text(self.x(self.phases[phase]) + 4, TOP - 12, phase, GRAY)
        head = f'<svg xmlns="http://www.w3.org/2000/svg" viewBox="0 0 {LEFT + WIDTH + RIGHT} {self.bottom + 30}" font-family="sans-serif" font-size="11">'
        file.write_text("\n".join([head, '<rect width="100%" height="100%" fill="white"/>', *self.parts, "</svg>\n"]))


def draw(ledger: Ledger, folder: Path) -> None:
    memory(ledger).save(folder / "soak-memory.svg")
    failures(ledger).save(folder / "soak-failures.svg")


def memory(ledger: Ledger) -> Chart:
    chart, series = Chart(ledger, "Anonymous memory of each long-lived process; each row starts at zero"), ledger.series("memory")
    for kind in sorted({owner.rpartition("-")[0] for owner in series} - {"clock"}):
        chart.row(kind, 64)
        owners = sorted(owner for owner in series if owner.startswith(kind))
        peak = max(amount for owner in owners for _, amount in series[owner])
        for owner, colour, height in zip(owners, (BLUE, ORANGE), (46, 32), strict=False):
            chart.path("M" + " ".join(f"{chart.x(time):.0f},{chart.bottom - 54 * amount / peak:.1f}" for time, amount in series[owner][::2]), colour, 1.4)
            chart.text(LEFT + WIDTH + 10, chart.bottom - height, f"host {owner[-1]}: {series[owner][-1][1] / 2**20:.1f} MiB", colour)
    return chart


def failures(ledger: Ledger) -> Chart:
    chart = Chart(ledger, f"Faults and operations, and the share of attempts that failed in each {BIN_SECONDS} s")
    for name in sorted({entry.subject for entry in ledger.select("action")}):
        actions = ledger.select("action", name)
        chart.row(name.replace("_", " "), 15, str(len(actions)))
        chart.path("".join(f"M{chart.x(action.time - action.value) - 1:.1f} {chart.bottom - 6}H{chart.x(action.time)}" for action in actions), BLUE, 8)
    for workload in ledger.workloads:
        failed, confirmed = (Counter(entry.time // BIN_SECONDS for entry in ledger.select(kind, workload)) for kind in ("failure", "confirmed"))
        chart.row(workload, 34, f"{failed.total():,} of {failed.total() + confirmed.total():,}")
        bars = (f"M{chart.x((at + 0.5) * BIN_SECONDS)} {chart.bottom}v-{math.ceil(30 * count / (count + confirmed[at]))}" for at, count in failed.items())
        chart.path("".join(bars), RED, 2)
    return chart
