"""The three servers of docs/operate/failover.md, set up from the blocks of that page.

Debian's packages must be installed. The units of systemd are replaced by their commands.
"""

import json
import os
import re
import shutil
import signal
import time
from contextlib import suppress
from pathlib import Path

from e2e.failover.servers import block
from e2e.support.hosts import FOLDER, Host, run_line, wait
from e2e.support.processes import attempt, run, spawn

NAMES = ("db1", "db2", "db3")
# Each server has its own copy of these directories.
PRIVATE = {"/etc/patroni": "root", "/var/lib/etcd": "etcd", "/var/lib/postgresql": "postgres", "/var/run/postgresql": "postgres"}


def guide(start: str, name: str = "db1") -> str:
    """A block of the guide, adapted to a server as the guide says."""
    return "".join(line if "db2" in line else line.replace("db1", name) for line in block("failover.md", start).splitlines(keepends=True))


class Member:
    """A server with etcd, Patroni and PostgreSQL."""

    def __init__(self, host: Host, configuration: str) -> None:
        self.host, self.name, self.folder = host, host.name, FOLDER / host.name
        for path, owner in PRIVATE.items():
            run_line(f"install -d -o {owner} {self.folder}{path}")
        for file in ("ca.pem", f"{self.name}.pem", f"{self.name}.key"):
            shutil.copy(file, self.folder)
        run(*self.command(guide("install -D", self.name)))
        (self.folder / "etc/patroni/config.yml").write_text(configuration)
        (self.folder / "etcd.env").write_text(guide("ETCD_NAME", self.name))

    def command(self, script: str) -> list[str]:
        mounts = "".join(f"mount --bind /mnt{path} {path}\n" for path in PRIVATE)
        return [*self.host.command("env -i PATH=/usr/sbin:/usr/bin LANG=C.UTF-8 sh -ec"), mounts + script]

    def start(self) -> None:
        self.start_program("etcd", "set -a; . ./etcd.env; exec runuser -u etcd etcd")
        self.start_program("patroni", "exec runuser -u postgres patroni /etc/patroni/config.yml")

    def start_program(self, program: str, script: str) -> None:
        spawn(FOLDER / f"{self.name}-{program}.log", *self.command(script))

    def kill(self) -> None:
        # Stopped first, so that no process reacts to the death of another.
        self.host.signal_all(signal.SIGSTOP)
        self.host.signal_all(signal.SIGKILL)

    def kill_program(self, program: str) -> None:
        for process in self.host.process_ids():
            with suppress(FileNotFoundError, ProcessLookupError):
                if Path(f"/proc/{process}/comm").read_text().strip() == program:
                    os.kill(process, signal.SIGKILL)

    def sql(self, script: str) -> str:
        """The output of a script, which is empty while the server is down."""
        psql = ["runuser", "-u", "postgres", "--", "psql", "-XAtq", "-h", f"{self.folder}/var/run/postgresql"]
        return attempt(*psql, stdin=script.encode(), timeout=60).stdout.strip()

    def is_primary(self) -> bool:
        return self.sql("SELECT pg_is_in_recovery()") == "f"

    def control_command(self, arguments: str) -> list[str]:
        return self.command(guide("patronictl").replace("list\n", arguments))


class Cluster:
    def __init__(self, synchronous: bool = True) -> None:
        assert shutil.which("patroni") and shutil.which("etcd"), "install the packages of docs/operate/failover.md"
        self.synchronous, self.url = synchronous, guide("postgres://").strip()
        hosts = [Host(name, f"10.0.{number}") for number, name in enumerate(NAMES, 1)]
        Path("hosts").write_text("127.0.0.1 localhost\n" + "".join(f"{host.ip} {host.name}.example\n" for host in hosts))
        run_line("mount --bind hosts /etc/hosts")
        Path("/run/postgresql").mkdir()
        run("sh", "-ec", guide("certify()"))
        self.members = [Member(host, self.configuration(host.name)) for host in hosts]
        for member in self.members:
            member.start()
        self.await_health().sql(block("postgres.md", "CREATE ROLE"))

    def configuration(self, name: str) -> str:
        text = guide("scope:", name)
        return text if self.synchronous else re.sub(r".*synchronous_mode.*\n", "", text)

    def await_health(self) -> Member:
        """Waits for a primary with two streaming standbys, and returns it."""
        states = "async\nsync" if self.synchronous else "async\nasync"
        streaming = "SELECT sync_state FROM pg_stat_replication WHERE state = 'streaming' AND application_name LIKE 'db_' ORDER BY 1"
        wait("a primary has two standbys", lambda: any(member.sql(streaming) == states for member in self.members), seconds=120)
        (primary,) = filter(Member.is_primary, self.members)
        if self.synchronous:
            wait("Patroni knows the synchronous standby", lambda: "Sync Standby" in self.roles(primary))
        return primary

    def roles(self, asked: Member) -> dict[str, str]:
        return {member["Role"]: member["Member"] for member in json.loads(run(*asked.control_command("list --format json")))}

    def others(self, member: Member) -> list[Member]:
        return [other for other in self.members if other is not member]

    def await_promotion(self, former: Member) -> float:
        """Returns the last time at which no other server was a primary."""
        times = [time.monotonic()]

        def is_promoted() -> bool:
            times.append(time.monotonic())
            return any(member.is_primary() for member in self.others(former))

        wait("a standby is promoted", is_promoted, seconds=90)
        return times[-2]
