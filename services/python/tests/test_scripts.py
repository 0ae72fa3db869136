"""What a script's standard error shows of the node."""

import subprocess
import sys

import pytest
from support import PATIENCE_SECONDS, Site, line_of

# Unbuffered, `print` writes its line's end separately, and the node's log could come between.
CALL = "import os, qmesh; qmesh.wait(qmesh.publish('a', '')); os.write(1, b'result\\n')"
SERVE = r"""
import asyncio, os, qmesh, shop
async def main():
    async with qmesh.serve(shop.Prices()):
        os.write(1, b'result\n')
        input()
asyncio.run(main())
"""


def start_in_pipeline(site: Site, script: str, **variables: str) -> "subprocess.Popen[str]":
    """Like `python -c SCRIPT 2>&1 | cat`."""
    command, environment = [sys.executable, "-c", script], site.environment | variables
    if "RUST_LOG" not in variables:
        environment.pop("RUST_LOG", None)
    return subprocess.Popen(command, cwd=site.directory, env=environment, stdin=subprocess.PIPE, stdout=subprocess.PIPE, stderr=subprocess.STDOUT, text=True)


def output_of(site: Site, script: str, **variables: str) -> str:
    return start_in_pipeline(site, script, **variables).communicate("\n", timeout=PATIENCE_SECONDS)[0]


def test_a_script_prints_only_its_result(site: Site) -> None:
    assert output_of(site, CALL) == "result\n"


@pytest.mark.parametrize("variables", [{"RUST_LOG": "info"}, {"QMESH_LOG": "info"}, {"QMESH_CONFIG": "other.toml"}, {}])
def test_a_script_obeys_the_log_setting(site: Site, variables: dict[str, str]) -> None:
    (site.directory / ("other.toml" if variables else "qmesh.toml")).write_text('log = "info"')
    assert "the node has shut down" in output_of(site, CALL, **variables)


def test_a_script_shows_why_its_node_does_not_start(site: Site) -> None:
    output = output_of(site, f"import qmesh; qmesh.configure(no_such_flag=1); {CALL}")
    assert output.index("--no-such-flag") < output.index("Traceback")


def test_a_script_shows_warnings(site: Site) -> None:
    site.worker("--name=shared")
    assert "already runs with other settings" in output_of(site, f"import qmesh; qmesh.configure(name='shared', zone='a'); {CALL}")


def test_a_program_that_serves_shows_the_log_also_after_a_call(site: Site) -> None:
    script = SERVE.replace("main():", "main():\n    await qmesh.publish('a', '')").replace("shop.Prices()", "Own()")
    own = "import qmesh\n@qmesh.service('test.Own')\nclass Own:\n    async def ping(self) -> None: ..."
    assert "is running" in output_of(site, own + script)


@pytest.mark.parametrize("script", [f"{CALL}; input()", SERVE], ids=["calls", "serves"])
def test_a_pipeline_ends_while_the_node_stays_for_another_process(site: Site, script: str) -> None:
    with start_in_pipeline(site, script, QMESH_NAME="shared") as job:
        while (line := line_of(job)) != "result":
            assert line
        other, node = site.worker("--name=shared")
        job.communicate("\n", timeout=PATIENCE_SECONDS / 4)
    # The node survives that nobody reads its log.
    assert site.worker("--name=shared")[1] == node
    assert other.poll() is None


@pytest.mark.skipif(sys.platform != "linux", reason="only Linux opens the pipe of another process")
def test_a_process_that_serves_goes_on_showing_the_log_of_a_shared_node(site: Site) -> None:
    with start_in_pipeline(site, SERVE, QMESH_NAME="shared") as first:
        while (line := line_of(first)) != "result":
            assert line
        with start_in_pipeline(site, SERVE, QMESH_NAME="shared") as second:
            while (line := line_of(second)) != "result":
                assert line
            first.communicate("\n", timeout=PATIENCE_SECONDS)
            assert "stopping" in second.communicate("\n", timeout=PATIENCE_SECONDS)[0]
