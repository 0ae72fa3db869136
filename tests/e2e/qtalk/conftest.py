"""Tests of qtalk against an independent peer in Python, which needs the packages of requirements.txt."""

import pytest

pytest.register_assert_rewrite("e2e.qtalk.checks")
