#!/usr/bin/env python3
"""The worker from docs/guides/consumers.md loses nothing, although it is killed at random and a mailbox node is killed once.

    worker.py QMESH [SEEDS [FIRST]]
"""

import os
import random
import re
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

from nodes import agree, seeds, stage, wait
from post import TOKENS, Post

PAGE = Path(__file__).parents[2] / "docs/guides/consumers.md"
JOBS = 80


def work(here: Post, program: str, mailbox: str, seed: int) -> tuple[int, int]:
    """Runs and kills workers until every job is done and the mailbox is empty. Returns the numbers of kills and repeats."""
    choose, jobs = random.Random(f"{seed} {mailbox}"), {f"{seed}-{number}" for number in range(JOBS)}
    output = Path(here.file(f"{mailbox.replace('/', '-')}.out", ""))
    # Without a buffer, a kill could fall between a line and its end.
    environment = {**os.environ, "GATEWAY": here.url, "TOKEN": TOKENS["billing"], "PYTHONUNBUFFERED": ""}

    def done() -> list[str]:
        return output.read_text().split("\n")[:-1]

    def start() -> subprocess.Popen[bytes]:
        with output.open("ab") as out, open(f"{here.folder}/worker.log", "ab") as log:
            # The last entry in the list is the node that starts in the meantime.
            here.running.insert(0, worker := subprocess.Popen([sys.executable, program, mailbox], env=environment, stdout=out, stderr=log))
        return worker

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
    wait(f"the last ack of {mailbox}", lambda: not here.peek(mailbox))
    worker.kill()
    agree(f"jobs of {mailbox} that were lost or made up", set(done()) ^ jobs, set())
    agree("dead letters", here.peek(f"{mailbox}.dead"), [])
    return kills, len(done()) - JOBS


def main() -> None:
    (source,) = re.findall(r"^```python\n(.*?)^```", PAGE.read_text(), re.MULTILINE | re.DOTALL)
    with stage(Post) as here:
        program = here.file("page.py", source)
        here.open("--attempts", "100", "--first-pause", "10ms")
        for number in range(16):
            here.call("shop", "Send", mailbox=f"billing/{number}", payload={"text": "where?"})
        mailboxes = [node["mailboxes"][0]["name"] for node in here.ask(here.a, "mailbox", "list")[0]]
        for mailbox in mailboxes:
            here.ask(here.a, "mailbox", "purge", mailbox, "--as", "billing")
        for seed in seeds(1):
            with ThreadPoolExecutor(8) as threads:
                jobs = [(mailbox, f"{seed}-{number}") for number in range(JOBS) for mailbox in mailboxes]
                list(threads.map(lambda job: here.call("shop", "Send", mailbox=job[0], payload={"text": job[1]}), jobs))
                workers = [threads.submit(work, here, program, mailbox, seed) for mailbox in mailboxes]
                time.sleep(random.Random(seed).uniform(0.3, 0.6))
                here.processes["b"].kill()
                here.processes["b"].wait()
                here.instance("b")
                kills, repeats = map(sum, zip(*(worker.result() for worker in workers), strict=True))
            print(f"worker: seed {seed}: {len(jobs)} jobs, {kills} kills, {repeats} repeats, none lost")


main()
