"""Two shards on a PostgreSQL primary with a synchronous standby."""

import shutil
import signal
import threading

from e2e.failover.servers import DATA, Server, url
from e2e.support.hosts import wait

DATABASES = ("shop_0", "shop_1")


class Shards:
    def __init__(self) -> None:
        self.primary = Server(6).create(*DATABASES)
        self.standby = Server(7)
        self.url = url(self.primary, self.standby, shards=len(DATABASES))
        # Held while there is no primary.
        self.lock = threading.Lock()
        self.primary.sql("ALTER SYSTEM SET wal_keep_size = '64MB'")
        self.primary.sql("ALTER SYSTEM SET synchronous_standby_names = '*'")
        self.primary.sql("SELECT pg_reload_conf()")
        self.create_standby()

    def sql(self, database: str, statement: str) -> list[list[str]]:
        with self.lock:
            return [row.split("|") for row in self.primary.sql(statement, database)]

    def kill_primary(self) -> None:
        host = self.primary.host
        # Stopped first, so that no process reacts to the death of another.
        host.signal_all(signal.SIGSTOP)
        host.signal_all(signal.SIGKILL)
        wait("the primary is dead", lambda: not host.process_ids())

    def promote_standby(self) -> None:
        """Commits then wait for `create_standby`, as in Patroni's strict mode."""
        assert self.standby.sql("SELECT pg_promote()") == ["t"], "the standby is not promoted"
        self.primary, self.standby = self.standby, self.primary

    def create_standby(self) -> None:
        standby = self.standby
        if standby.data.exists():
            shutil.rmtree(standby.data)
        source = f"host={self.primary.host.ip} user=postgres password='change me' sslmode=require"
        options = ("--write-recovery-conf", "--checkpoint=fast", "--no-sync", "--no-manifest")
        standby.run_logged(standby.command("pg_basebackup", "-d", source, "-D", DATA, *options))
        standby.run_logged(standby.command("pg_ctl", "start", "-D", DATA, "-o", "-c fsync=off"))
        states = "SELECT sync_state FROM pg_stat_replication WHERE state = 'streaming'"
        wait("the standby is synchronous", lambda: self.primary.sql(states) == ["sync"])
