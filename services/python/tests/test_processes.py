"""Starting, stopping, killing and forking of workers and their node."""

import asyncio
import itertools
import json
import os
import signal
import socket
import subprocess
import threading
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor

import pytest
import qmesh
from qmesh import _binary, _blocking, _settings
from support import EXAMPLES, PATIENCE_SECONDS, PROGRAMS, Site, free_port, is_running, line_of, post, until
from worker import LEASE_SECONDS, Counter, Process


@pytest.fixture
def caller(site: Site) -> Iterator[None]:
    """Lets this process call the site's services through a node of its own."""
    before = _settings.current
    _settings.current = _settings.Settings((f"--data-dir={site.directory / 'data'}",), "caller", 0, is_pinned=True)
    yield
    _blocking.leave()
    _settings.current = before


def succeeds(call: object) -> bool:
    assert asyncio.iscoroutine(call)
    try:
        qmesh.wait(call)
    except qmesh.Failure:
        return False
    return True


def is_listening(port: int) -> bool:
    with socket.socket() as probe:
        return probe.connect_ex(("127.0.0.1", port)) == 0


@pytest.mark.usefixtures("caller")
@pytest.mark.parametrize(("number", "flags"), [(signal.SIGTERM, []), (signal.SIGINT, ["--workers-tcp"])])
def test_a_signal_lets_calls_finish_and_ends_the_node(site: Site, number: int, flags: list[str]) -> None:
    worker, node = site.worker(*flags)
    call = _blocking.submit(qmesh.client(Process).wait("release"))
    assert line_of(worker) == "waiting"
    worker.send_signal(number)
    with pytest.raises(subprocess.TimeoutExpired):
        worker.wait(0.3)
    (site.directory / "release").touch()
    assert call.result() == "finished"
    assert worker.wait(PATIENCE_SECONDS) == (0 if number == signal.SIGTERM else -signal.SIGINT)
    with pytest.raises(ProcessLookupError):
        os.kill(node, 0)


@pytest.mark.usefixtures("caller")
def test_a_repeated_sigterm_ends_the_drain_only_after_half_a_second(site: Site) -> None:
    worker, _ = site.worker()
    call = _blocking.submit(qmesh.client(Process).wait("never"))
    assert line_of(worker) == "waiting"
    began = time.monotonic()
    while worker.poll() is None:
        worker.terminate()
        time.sleep(0.02)
    assert worker.returncode == -signal.SIGTERM
    assert 0.5 <= time.monotonic() - began < PATIENCE_SECONDS
    assert isinstance(call.exception(), qmesh.Failure)


@pytest.mark.usefixtures("caller")
def test_a_worker_that_is_killed_in_mid_turn_commits_nothing_and_leaves_no_orphan(site: Site) -> None:
    (first, node), counter = site.worker(), qmesh.client(Counter, key="a")
    assert qmesh.wait(counter.add()) == 1
    # The forked child outlives its parent, and must not keep the connection open.
    child = qmesh.wait(qmesh.client(Process).fork("release"))
    try:
        assert line_of(first) == "blocked"
        call = _blocking.submit(counter.hang())
        assert line_of(first) == "in the turn"
        second, same_node = site.worker()
        first.kill()
        with pytest.raises(qmesh.Failure) as raised:
            call.result()
        assert (raised.value.outcome, same_node) == ("unknown", node)
        assert raised.value.reason != "deadline_exceeded"
        assert (qmesh.wait(counter.get()), qmesh.wait(qmesh.client(Counter, key="other").get())) == (1, 0)
        second.kill()
        until(lambda: not is_running(node))
    finally:
        os.kill(child, signal.SIGKILL)


@pytest.mark.usefixtures("caller")
def test_a_killed_node_is_restarted_with_its_services_and_state(site: Site) -> None:
    (worker, node), counter = site.worker(), qmesh.client(Counter, key="a", timeout=1)
    assert [qmesh.wait(qmesh.client(Counter, key="a").add()) for _ in range(3)] == [1, 2, 3]
    os.kill(node, signal.SIGKILL)
    until(lambda: not is_running(node))
    until(lambda: succeeds(counter.get()))
    assert qmesh.wait(counter.add()) == 4
    worker.terminate()
    assert worker.wait(PATIENCE_SECONDS) == 0


def test_the_open_calls_of_a_dead_node_are_unknown(site: Site, caller: None) -> None:
    @qmesh.service("test.Fatal")
    class Fatal:
        async def kill(self, pid: int) -> None:
            os.kill(pid, signal.SIGKILL)
            await asyncio.Event().wait()

        async def ping(self) -> None:
            pass

    async def main() -> None:
        async with qmesh.serve(Fatal()) as node:
            with pytest.raises(qmesh.Failure) as raised:
                await qmesh.client(Fatal).kill(node.pid)
            assert (raised.value.outcome, raised.value.reason) == ("unknown", "connection_lost")
            await qmesh.client(Fatal).ping()

    asyncio.run(main())


@pytest.mark.usefixtures("caller")
def test_a_blocked_event_loop_takes_its_worker_out_of_use_and_keeps_its_lease(site: Site) -> None:
    blocked, _ = site.worker("--with=mailboxes")
    qmesh.wait(qmesh.send("jobs", "release"))
    assert line_of(blocked).endswith("of release") and line_of(blocked) == "blocked"
    began = time.monotonic()
    other, _ = site.worker("--with=mailboxes")
    process = qmesh.client(Process, timeout=0.3, retries=0)
    until(lambda: all(succeeds(process.pid()) for _ in range(10)))
    while time.monotonic() - began < 2.5 * LEASE_SECONDS:
        assert qmesh.wait(qmesh.client(Process).pid()) == other.pid
    assert {qmesh.wait(qmesh.client(Process).pid()) for _ in range(10)} == {other.pid}
    (site.directory / "release").touch()
    until(lambda: qmesh.wait(qmesh.client(Process).pid()) == blocked.pid)
    for worker in (other, blocked):
        worker.terminate()
        assert "attempt" not in worker.communicate(timeout=PATIENCE_SECONDS)[0]


@pytest.mark.usefixtures("caller")
def test_a_paused_worker_loses_its_turn_and_gets_no_further_messages(site: Site) -> None:
    paused, _ = site.worker("--with=mailboxes")
    counter = qmesh.client(Counter, key="a", timeout=3)
    with ThreadPoolExecutor() as threads:
        hanging = threads.submit(succeeds, counter.hang())
        assert line_of(paused) == "in the turn"
        paused.send_signal(signal.SIGSTOP)
        other, _ = site.worker("--with=mailboxes")
        assert not hanging.result()
    assert qmesh.wait(qmesh.client(Counter, key="a").add()) == 1
    for _ in range(4):
        qmesh.wait(qmesh.send("jobs", "."))
    assert [line_of(other) for _ in range(8)] == ["attempt 1 of .", "blocked"] * 4


def test_settings_that_have_no_effect_are_reported(site: Site, capfd: pytest.CaptureFixture[str]) -> None:
    for flags, is_reported in [(["--service-version=1"], False), (["--service-version=1"], False), ([], False), (["--service-version=2"], True)]:
        site.worker(*flags)
        assert ("already runs with other settings" in capfd.readouterr().err) == is_reported


@pytest.mark.parametrize("manner", ["blocking", "loops", "abandoned"])
def test_a_script_ends_after_its_node(site: Site, manner: str) -> None:
    nodes = site.run(PROGRAMS / "scripted.py", manner).split()
    assert len(nodes) == (2 if manner == "loops" else 1)
    for node in nodes:
        with pytest.raises(ProcessLookupError):
            os.kill(int(node), 0)


def test_threads_and_forked_children_make_blocking_calls(site: Site) -> None:
    site.worker()
    assert site.run(PROGRAMS / "forking.py") == "True\n"


def test_a_node_that_cannot_start_is_explained(site: Site, capfd: pytest.CaptureFixture[str], monkeypatch: pytest.MonkeyPatch) -> None:
    assert site.start("-c", "import qmesh, shop; qmesh.run(shop.Prices(), no_such_flag=1)").wait(PATIENCE_SECONDS) == 1
    errors = capfd.readouterr().err
    assert "--no-such-flag" in errors and "Traceback" not in errors
    monkeypatch.setenv("QMESH_BINARY", str(site.directory / "absent"))
    with pytest.raises(qmesh.StartError, match="QMESH_BINARY"):
        _binary.path()


def test_uvicorn_and_python_share_the_name_and_the_state(site: Site) -> None:
    port = free_port()
    server = site.start("-m", "uvicorn", "web:app", "--port", port, "--log-level=warning")
    until(lambda: is_listening(port))
    assert post(port, "/carts/ada/pear") == 120
    server.terminate()
    server.wait(PATIENCE_SECONDS)
    program = site.start(EXAMPLES / "shop.py")
    assert site.run(EXAMPLES / "report.py") == "ada: 120\npear: 120\nfig: 80\n"
    program.send_signal(signal.SIGINT)
    assert program.wait(PATIENCE_SECONDS) == 0


@pytest.mark.usefixtures("caller")
def test_gunicorn_reloads_under_load_fail_no_call(site: Site) -> None:
    from shop import Cart

    port, log, stop = free_port(), site.directory / "gunicorn.log", threading.Event()
    log.touch()
    flags = ["--preload", "-w4", "-kuvicorn_worker.UvicornWorker", f"-b127.0.0.1:{port}", f"--error-logfile={log}"]
    server = site.start("-m", "gunicorn", *flags, "web:app", HOME=str(site.directory))

    def load(key: str) -> int:
        for count in itertools.count(1):
            assert qmesh.wait(qmesh.client(Cart, key=key).add("fig")) == 80 * count
            if stop.is_set():
                break
        return count

    def has_logged(text: str, count: int) -> None:
        until(lambda: log.read_text().count(text) >= count)

    has_logged("Application startup complete", 4)
    assert post(port, "/carts/web/pear") == 120
    with ThreadPoolExecutor(3) as pool:
        loads = [pool.submit(load, key) for key in "abc"]
        try:
            for reloads in (1, 2):
                server.send_signal(signal.SIGHUP)
                has_logged("Application startup complete", 4 + 4 * reloads)
                has_logged("Application shutdown complete", 4 * reloads)
                assert post(port, "/carts/web/pear") == 120 + 120 * reloads
        finally:
            stop.set()
        assert all(each.result() > 1 for each in loads)
    server.terminate()
    assert server.wait(PATIENCE_SECONDS) == 0


def test_opentelemetry_sees_one_trace(site: Site) -> None:
    spans = json.loads(site.run(PROGRAMS / "traced.py"))
    for name in ("shop.Cart/add", "shop.Prices/quote"):
        assert spans[name] == {"trace": spans["checkout"]["trace"], "kind": "SERVER", "has_parent": True}


@pytest.mark.parametrize(("flags", "linger_ms"), [([], 0), (["--workers=2"], 5000), (["--reload"], 5000)])
def test_the_node_lingers_under_the_supervisors_of_uvicorn(site: Site, flags: list[str], linger_ms: int) -> None:
    (site.directory / "probe.py").write_text("import os, qmesh; os.write(1, b'%d\\n' % qmesh._settings.current.linger()); app = lambda: None")
    server = site.start("-m", "uvicorn", "probe:app", "--port", free_port(), "--lifespan=off", "--log-level=error", *flags)
    assert int(line_of(server)) == linger_ms


def test_a_call_before_serving_does_not_decide_the_name(site: Site) -> None:
    script = """
import asyncio, qmesh, shop
async def main():
    await qmesh.publish("started", "")
    async with qmesh.serve(shop.Prices()) as node:
        print(node.name)
qmesh.configure(log="error")
asyncio.run(main())
"""
    assert site.run("-c", script) == "shop\n"


@pytest.mark.qmesh(name="till")
@pytest.mark.usefixtures("qmesh_node")
async def test_the_fixture_obeys_its_marker_and_not_the_program() -> None:
    async with qmesh.serve(Process(), name="production") as node:
        assert node.name == "till"
