"""The worker from docs/guides/consumers.md loses nothing, although it is killed at random and a mailbox node is killed once."""

import random
import re
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from e2e.messages.post import TOKENS, Post
from e2e.support.paths import ROOT
from e2e.support.waiting import wait

PAGE = ROOT / "docs/guides/consumers.md"
JOBS = 80
SEEDS = 1


def work(mesh: Post, program: str, mailbox: str, seed: int) -> tuple[int, int]:
    """Runs and kills workers until every job is done and the mailbox is empty. Returns the numbers of kills and repeats."""
    choose, jobs = random.Random(f"{seed} {mailbox}"), {f"{seed}-{number}" for number in range(JOBS)}
    output = Path(mesh.file(f"{mailbox.replace('/', '-')}.out", ""))
    # Without a buffer, a kill could fall between a line and its end.
    variables = {"GATEWAY": mesh.url, "TOKEN": TOKENS["billing"], "PYTHONUNBUFFERED": ""}

    def done() -> list[str]:
        return output.read_text().split("\n")[:-1]

    def start() -> subprocess.Popen[bytes]:
        with output.open("ab") as out:
            return mesh.start("worker", sys.executable, program, mailbox, variables=variables, stdout=out.fileno())

    kills = 0
    while len(done()) < JOBS * 3 // 4:
        worker, lines, until = start(), len(done()) + choose.randint(1, 2), time.monotonic() + 30
        while len(done()) < lines:
            assert worker.poll() is None and time.monotonic() < until, f"the worker of {mailbox} does not work"
            time.sleep(0.001)
        # Longer than a fetch and an ack take, so that kills hit both.
        time.sleep(choose.uniform(0, 0.06))
        worker.kill()
        worker.wait()
        kills += 1
    worker = start()
    wait(f"the last ack of {mailbox}", lambda: not mesh.peek(mailbox))
    worker.kill()
    assert set(done()) ^ jobs == set(), f"jobs of {mailbox} that were lost or made up"
    assert mesh.peek(f"{mailbox}.dead") == [], "dead letters"
    return kills, len(done()) - JOBS


def test_the_worker_of_the_manual_loses_nothing(seeds: range) -> None:
    (source,) = re.findall(r"^```python\n(.*?)^```", PAGE.read_text(), re.MULTILINE | re.DOTALL)
    with Post() as mesh:
        program = mesh.file("page.py", source)
        mesh.open("--attempts", "100", "--first-pause", "10ms")
        for number in range(16):
            mesh.call("shop", "Send", mailbox=f"billing/{number}", payload={"text": "where?"})
        mailboxes = [node["mailboxes"][0]["name"] for node in mesh.ask_at(mesh.a, "mailbox", "list")[0]]
        for mailbox in mailboxes:
            mesh.ask_at(mesh.a, "mailbox", "purge", mailbox, "--as", "billing")
        for seed in seeds:
            with ThreadPoolExecutor(8) as threads:
                jobs = [(mailbox, f"{seed}-{number}") for number in range(JOBS) for mailbox in mailboxes]
                list(threads.map(lambda job: mesh.call("shop", "Send", mailbox=job[0], payload={"text": job[1]}), jobs))
                workers = [threads.submit(work, mesh, program, mailbox, seed) for mailbox in mailboxes]
                time.sleep(random.Random(seed).uniform(0.3, 0.6))
                mesh.b.process.kill()
                mesh.b.process.wait()
                mesh.b = mesh.instance("b")
                kills, repeats = map(sum, zip(*(worker.result() for worker in workers), strict=True))
            print(f"worker: seed {seed}: {len(jobs)} jobs, {kills} kills, {repeats} repeats, none lost")
