"""Calls under gevent, and from the event loop of each request of a WSGI server."""

import pytest
from support import PROGRAMS, Site, is_running


@pytest.mark.parametrize("order", ["patch", "preload"])
def test_greenlets_make_blocking_calls_and_see_no_event_loop(site: Site, order: str, capfd: pytest.CaptureFixture[str]) -> None:
    assert site.run(PROGRAMS / "green.py", order) == "child 0\nown loop\n"
    assert "Traceback" not in capfd.readouterr().err


def test_async_views_share_one_node_which_ends_with_the_program(site: Site) -> None:
    (node,) = set(site.run(PROGRAMS / "views.py").split())
    assert not is_running(int(node))


def test_earlier_views_do_not_decide_the_settings_of_serving(site: Site) -> None:
    *of_views, of_serving = site.run(PROGRAMS / "views.py", "serve").split()
    assert of_serving not in of_views
