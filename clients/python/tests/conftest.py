"""Fixtures of the unit tests."""

import contextlib
import time

import pytest
from mock_node import MockNode

import sprawl


@pytest.fixture
def skip_time(monkeypatch):
    """Moves `time.monotonic` forward. Waits that have begun are unaffected."""

    def skip(seconds):
        monotonic = time.monotonic
        monkeypatch.setattr(time, "monotonic", lambda: monotonic() + seconds)

    return skip


@pytest.fixture
def start_node():
    with contextlib.ExitStack() as stack:
        yield lambda **arguments: stack.enter_context(MockNode(**arguments))


@pytest.fixture
def node(start_node):
    return start_node()


@pytest.fixture
def client(node):
    with sprawl.Client(node.url) as client:
        yield client
