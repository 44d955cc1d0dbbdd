"""A pytest plugin that runs kafka-python's integration tests against Sprawl.

Their fixtures would start Java brokers, with SASL or TLS where a test asks for it. This plugin
starts nodes with the same settings instead. The tests themselves are unchanged.
"""

import contextlib
import importlib
import os
import sys
import tempfile
import types
from pathlib import Path

import pytest
from kafka.cluster import ClusterMetadata
from nodes import AUTHENTICATION, Node

# The release that kafka-python infers from the advertised API versions.
KAFKA_VERSION = "4.1"

running = contextlib.ExitStack()
nodes = {}


def start_node(transport, partitions, fixture_class):
    folder = running.enter_context(tempfile.TemporaryDirectory())
    has_sasl = transport.startswith("SASL")
    flags = ["--kafka-default-partitions", str(partitions), *(AUTHENTICATION if has_sasl else [])]
    node = Node(folder, flags, tls=transport.endswith("SSL"))
    running.enter_context(node)
    if has_sasl:
        node.create_user(fixture_class.broker_user, fixture_class.broker_password, ["admin"])
    return node


def instance(cls, broker_id, transport="PLAINTEXT", sasl_mechanism=None, partitions=4, **_):
    """Replaces `KafkaFixture.instance`. Tests with the same transport share a node."""
    if transport not in nodes:
        nodes[transport] = start_node(transport, partitions, cls)
    node = nodes[transport]
    settings = {"transport": transport, "sasl_mechanism": sasl_mechanism, "partitions": partitions}
    broker = cls("127.0.0.1", node.port, broker_id, external=True, **settings)
    broker.ssl_dir = str(node.folder)
    broker.get_topic_names = node.topics
    return broker


class ExternalService:
    """The broker's process, as the fixtures see it."""

    def __init__(self, _host, port):
        self.port = port

    def dump_logs(self):
        print(*(node.log_tail() for node in nodes.values() if node.port == self.port))


def repeat_outdated_metadata_requests():
    """Works around a race in kafka-python 3.0.13. A topic that is added while a metadata request is
    in flight counts as answered by it, so the client does not ask for that topic for five minutes.
    """
    refresh = ClusterMetadata._do_refresh_metadata

    async def refresh_and_compare(cluster, node_id):
        requested = set(cluster._topics)
        await refresh(cluster, node_id)
        if cluster._topics - requested:
            cluster.request_update()

    ClusterMetadata._do_refresh_metadata = refresh_and_compare


@pytest.hookimpl(tryfirst=True)
def pytest_load_initial_conftests():
    os.environ.pop("KAFKA_URI", None)
    # The fixtures only check that the Kafka distribution is a directory.
    os.environ.update(KAFKA_VERSION=KAFKA_VERSION, KAFKA_ROOT=str(Path.cwd()))
    # The source archive lacks `test/__init__.py` and `test/service.py`.
    package = types.ModuleType("test")
    service = types.ModuleType("test.service")
    package.__path__ = [str(Path.cwd() / "test")]
    service.ExternalService = service.SpawnedService = ExternalService
    sys.modules.update({"test": package, "test.service": service})
    fixtures = importlib.import_module("test.integration.fixtures")
    fixtures.KafkaFixture.instance = classmethod(instance)
    repeat_outdated_metadata_requests()


def pytest_sessionfinish():
    running.close()
