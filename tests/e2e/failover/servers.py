"""Plain PostgreSQL servers, each on its own host."""

import os
import signal
from pathlib import Path

from e2e.manual.commands import PIECE
from e2e.support.hosts import FOLDER, Host, run_line, wait
from e2e.support.paths import ROOT
from e2e.support.processes import run, spawn

PROGRAMS = max(Path("/usr/lib/postgresql").glob("*/bin"), key=lambda path: float(path.parent.name))
# The path on the server's own host. The Unix socket is in its parent.
DATA = "/mnt/database"
SETTINGS = "listen_addresses = '*'\nssl = on\nunix_socket_directories = '/mnt'\n"


class Server:
    """The host `dbN`, whose server does not run yet."""

    def __init__(self, number: int) -> None:
        self.host = Host(f"db{number}", f"10.0.{number}")
        self.data = FOLDER / self.host.name / "database"
        run_line(f"chown postgres {self.data.parent}")

    def create(self, *databases: str) -> "Server":
        self.run_logged([*self.host.command("bash"), str(ROOT / "tests/e2e/manual/postgres.sh"), self.host.ip])
        # In the files, so that they also apply to a copy on another host.
        with open(self.data / "postgresql.conf", "a") as settings, open(self.data / "pg_hba.conf", "a") as rules:
            settings.write(SETTINGS)
            # With SCRAM, a debug build would take seconds to open its connections.
            rules.write("hostssl all all all md5\nhostssl replication postgres all md5\n")
        self.run_logged(self.command("pg_ctl", "restart", "-D", DATA, "-o", "-c fsync=off"))
        self.sql("SET password_encryption = md5; ALTER ROLE postgres PASSWORD 'change me'; ALTER ROLE mail PASSWORD 'change me'")
        self.add(*databases)
        return self

    def add(self, *databases: str) -> None:
        for database in databases:
            self.sql(f"CREATE DATABASE {database} OWNER mail")

    def command(self, *words: str) -> list[str]:
        """Runs a program on the host as `postgres`."""
        return [*self.host.command("runuser -u postgres -- env PGHOST=/mnt"), f"PATH={PROGRAMS}:{os.environ['PATH']}", *words]

    def run_logged(self, command: list[str]) -> None:
        assert spawn(FOLDER / f"{self.host.name}.log", *command).wait() == 0, command

    def sql(self, statement: str, database: str = "postgres") -> list[str]:
        return run(f"{PROGRAMS}/psql", "-XAtq", "-h", str(self.data.parent), "-U", "postgres", "-d", database, "-c", statement).splitlines()

    def databases(self) -> list[str]:
        return self.sql("SELECT datname FROM pg_database WHERE datname LIKE 'shop%' ORDER BY 1")

    def keys(self, database: str, service: str = "bank.Account") -> list[str]:
        stored = f"qmesh_entities JOIN qmesh_stores ON store = id WHERE service = '{service}' AND record IS NOT NULL AND key <> ''"
        return self.sql(f"SELECT encode(key, 'escape') FROM {stored} ORDER BY key", database)

    def crash(self) -> None:
        """Kills the server, and starts it again."""
        self.host.signal_all(signal.SIGSTOP)
        self.host.signal_all(signal.SIGKILL)
        wait("the server is dead", lambda: not self.host.process_ids())
        self.run_logged(self.command("pg_ctl", "start", "-D", DATA))


def block(page: str, start: str) -> str:
    """The code block of a page that starts with this text."""
    blocks = (piece["block"] or "" for piece in PIECE.finditer((ROOT / "docs/operate" / page).read_text()))
    return next(text for text in blocks if text.startswith(start))


def url(*hosts: Server, database: str = "shop_{shard}", shards: int | None = 4) -> str:
    count = f"&shards={shards}" if shards else ""
    return f"postgres://mail@{','.join(server.host.ip for server in hosts)}/{database}?sslmode=require{count}"


def two_servers() -> tuple[Server, Server]:
    return Server(1).create("shop_0", "shop_1"), Server(2).create("shop_2", "shop_3")
