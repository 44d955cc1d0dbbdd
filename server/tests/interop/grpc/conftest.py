"""Fixtures of the gRPC client tests. The tests of one process share a node."""

import os

import pytest

# The tests start child processes, which never use the parent's channels.
os.environ["GRPC_ENABLE_FORK_SUPPORT"] = "0"
pytest.register_assert_rewrite("calls")

from calls import Client, GrpcNode


@pytest.fixture(scope="session")
def node(tmp_path_factory):
    with GrpcNode(tmp_path_factory.mktemp("grpc")) as started:
        yield started


@pytest.fixture
def client(node):
    with Client(node) as connected:
        yield connected


@pytest.fixture
def topic(node, request):
    """A new topic with one partition. Its name is free for a subscription or group too."""
    return node.create_topic(request.node.name.replace("[", "-").rstrip("]"))
