"""Fixtures of the MQTT tests. The tests of one process share a node."""

import contextlib
import re

import pytest

pytest.register_assert_rewrite("mqtt_nodes", "wire")

from mqtt_nodes import MqttNode
from wire import V3, V5, Client

# The session expiry of a persistent MQTT 5 session, unless a test gives one.
SESSION_SECONDS = 600


@pytest.fixture(scope="session")
def node(tmp_path_factory):
    with MqttNode(tmp_path_factory.mktemp("node")) as started:
        yield started


@pytest.fixture
def name(request):
    """A name for the topics and client ids of one test."""
    return re.sub(r"\W+", "-", request.node.name).strip("-")


@pytest.fixture
def version():
    """The protocol level of a test's clients. `both_versions` overrides it."""
    return V5


def pytest_generate_tests(metafunc):
    if metafunc.definition.get_closest_marker("both_versions"):
        metafunc.parametrize("version", [V3, V5], ids=["v3", "v5"])


@pytest.fixture
def dial(node, version):
    """Opens a connection without sending CONNECT. It is closed after the test."""
    with contextlib.ExitStack() as stack:
        yield lambda to=node, version=version, **options: stack.enter_context(
            contextlib.closing(Client(to, version, **options))
        )


@pytest.fixture
def connect(dial, node, version):
    """Returns a connected client. With `persistent`, it starts or resumes a lasting session."""

    def connect(client_id="", persistent=False, to=node, version=version, **options):
        if persistent:
            options = {"clean": False, "SessionExpiryInterval": SESSION_SECONDS, **options}
        client = dial(to, version)
        assert client.connect(client_id, **options).code == 0, client.connack
        return client

    return connect
