"""Runs seeded steps on mosquitto and on three nodes, and compares all that the clients see.

docs/reference/compatibility.md lists the accepted differences.
"""

import contextlib
import dataclasses
import os
import socket
import subprocess
from collections.abc import Callable, Iterator
from pathlib import Path
from types import SimpleNamespace

import pytest
from compared_fleet import Fleet
from generated_steps import Generator, Step
from mqtt_nodes import MqttNode
from node_red import running_flows
from nodes import reserve_port, running_cluster, wait_for
from wire import (
    MALFORMED,
    NO_MATCHING_SUBSCRIBERS,
    PUBLISH,
    Client,
    Packet,
    forms,
    numbered,
)

pytestmark = [pytest.mark.long, pytest.mark.timeout(600)]

SEEDS = [int(seed) for seed in os.environ.get("DIFFERENTIAL_SEEDS", "").split() or range(1, 11)]
STEPS = 200
# The runs below `spread` use several partitions of two topics. The others use one partition.
RULES = "--mqtt-rules=spread/+/a/#=wide,spread/#=narrow"
MOSQUITTO_SETTINGS = ["allow_anonymous true", "max_inflight_messages 1000", "set_tcp_nodelay true"]


@pytest.fixture(scope="module")
def mosquitto(tmp_path_factory: pytest.TempPathFactory) -> Iterator[SimpleNamespace]:
    port = reserve_port()
    config = tmp_path_factory.mktemp("mosquitto") / "mosquitto.conf"
    lines = [f"listener {port} 127.0.0.1", "log_type error", *MOSQUITTO_SETTINGS]
    config.write_text("\n".join(lines) + "\n")

    def is_listening() -> bool:
        with socket.socket() as probe:
            return probe.connect_ex(("127.0.0.1", port)) == 0

    with subprocess.Popen(["mosquitto", "-c", config]) as process:
        try:
            wait_for("mosquitto", is_listening)
            yield SimpleNamespace(mqtt_port=port, certificate=None)
        finally:
            process.kill()


@pytest.fixture(scope="module")
def cluster(tmp_path_factory: pytest.TempPathFactory) -> Iterator[list[MqttNode]]:
    folder = tmp_path_factory.mktemp("differential")
    with running_cluster([MqttNode(folder, [RULES], name=f"node-{n}") for n in (1, 2, 3)]) as nodes:
        nodes[0].create_topic("wide", 3)
        yield nodes


def comparable(messages: list[Packet], is_ordered: bool) -> list[Packet]:
    """Leaves out the packet ids and the time that has passed. Each name keeps its order."""
    result = []
    for message in messages:
        properties = dict(message.properties)
        if 3000 < properties.get("MessageExpiryInterval", 0) <= 3600:
            properties["MessageExpiryInterval"] = 3600
        result.append(dataclasses.replace(message, id=0, properties=properties))
    return result if is_ordered else sorted(result, key=lambda message: message.topic)


def accept_differences(step: Step, generator: Generator, messages: list[Packet]) -> None:
    """Changes the messages that mosquitto sent to a step's client into those that Sprawl sends."""
    (device,) = [device for device in generator.devices if device.id == step.client]
    for message in messages:
        if step.action == "subscribe" and (device.is_persistent or device.is_resumed):
            message.qos = min(message.qos, 1)
        # mosquitto has tried to send a client's own will on the connection that ended.
        if step.action == "connect" and message.topic in generator.names:
            message.duplicate = False


def answer(fleet: Fleet, step: Step) -> object:
    return getattr(fleet, step.action)(step.client, **step.arguments)


@pytest.mark.parametrize("layout", ["single", "spread"])
@pytest.mark.parametrize("seed", SEEDS)
def test_clients_see_the_same_as_on_mosquitto(
    mosquitto: SimpleNamespace, cluster: list[MqttNode], layout: str, seed: int
) -> None:
    prefix = f"{layout}/{seed}"
    generator = Generator(seed, prefix)
    with (
        contextlib.closing(Fleet([mosquitto], prefix)) as reference,
        contextlib.closing(Fleet(cluster, prefix)) as sprawl,
    ):
        for step in generator.steps(STEPS):
            print(step)
            assert answer(sprawl, step) == answer(reference, step)
            expected = reference.collect({})
            found = sprawl.collect(expected)
            accept_differences(step, generator, expected.get(step.client, []))
            # The retained messages of a subscription have no order.
            is_ordered = layout == "single" and step.action != "subscribe"
            for name, messages in expected.items():
                assert comparable(found[name], is_ordered) == comparable(messages, is_ordered), name


@pytest.fixture(params=["mosquitto", "cluster"])
def broker(request: pytest.FixtureRequest) -> SimpleNamespace | MqttNode:
    """Each broker in turn, for the cases whose result is known."""
    found = request.getfixturevalue(request.param)
    return found[0] if request.param == "cluster" else found


def test_node_red_flows_with_overlapping_filters_each_get_a_message(
    broker: SimpleNamespace | MqttNode, connect: Callable[..., Client], tmp_path: Path
) -> None:
    device = connect(to=broker)
    device.subscribe("seen/+")
    assert device.try_publish("home/door", b"ready", retain=True) in (0, NO_MATCHING_SUBSCRIBERS)
    routes = {"home/door": "seen/door", "home/#": "seen/log"}
    with running_flows(tmp_path / "node-red", broker.mqtt_port, routes):
        # Each flow gets the retained message once it has subscribed.
        assert device.payloads(2) == [b"ready"] * 2
        for payload in numbered(5):
            device.publish("home/door", payload)
        seen = [device.receive() for _ in range(10)]
    for target in routes.values():
        assert [one.payload for one in seen if one.topic == target] == numbered(5)


def test_each_identifier_gets_a_copy_at_its_own_qos(
    broker: SimpleNamespace | MqttNode, connect: Callable[..., Client]
) -> None:
    client = connect(to=broker)
    for qos, topic_filter in enumerate(["copies/a", "copies/+", "copies/#"]):
        client.subscribe(topic_filter, qos, SubscriptionIdentifier=qos + 1)
    connect(to=broker).publish("copies/a", b"all", 2)
    assert forms(client.receive() for _ in range(3)) == [([1], 0), ([2], 1), ([3], 2)]


def test_large_receive_maximum_is_filled(
    broker: SimpleNamespace | MqttNode, connect: Callable[..., Client]
) -> None:
    collector = connect(to=broker, ReceiveMaximum=1200)
    collector.subscribe("batch")
    device = connect(to=broker)
    for payload in numbered(1200):
        device.send_publish("batch", payload)
    assert [collector.expect(PUBLISH).payload for _ in range(1200)] == numbered(1200)


def test_publish_with_a_control_character_closes_the_connection(
    broker: SimpleNamespace | MqttNode, connect: Callable[..., Client]
) -> None:
    client = connect(to=broker)
    client.send_publish("devices/4711\n", b"odd")
    client.assert_closed_with(MALFORMED)
