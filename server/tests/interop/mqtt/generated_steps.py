"""Seeded steps of a few MQTT clients, which do not depend on a broker's answers."""

import random
from collections.abc import Iterator
from dataclasses import dataclass, field
from typing import Any

from paho.mqtt.client import topic_matches_sub
from wire import (
    NO_LOCAL,
    NO_RETAINED,
    RETAIN_AS_PUBLISHED,
    RETAINED_IF_NEW,
    V3,
    V5,
    Will,
)

NAMES = ["a", "a/b", "a/c", "a/b/c", "a/", "b", "b/b", "b//c", "/b", "A/b", "ä ö/b", "$c/b"]
FILTERS = [*NAMES, "#", "#", "#", "+", "+/+", "+/b", "+/+/c", "a/#", "a/+", "b/#", "+/b/#"]
PROPERTIES = {
    "ContentType": "text/plain",
    "PayloadFormatIndicator": 1,
    "ResponseTopic": "replies/1",
    "CorrelationData": b"\x00\xff",
    "MessageExpiryInterval": 3600,
    "UserProperty": [("b", "1"), ("a", ""), ("b", "2"), ("mqtt-retain", "1")],
}


@dataclass
class Step:
    """A call of the method `action` of a fleet, for one client."""

    action: str
    client: str
    arguments: dict[str, Any]


@dataclass
class Device:
    id: str
    version: int
    is_connected: bool = False
    is_persistent: bool = False
    is_resumed: bool = False
    will: Will | None = None
    # The subscriptions, with their options No Local and Retain As Published.
    filters: dict[str, int] = field(default_factory=dict)


class Generator:
    """All topic names and client ids start with `prefix`, so that runs can share a broker."""

    def __init__(self, seed: int, prefix: str) -> None:
        self.random = random.Random(seed)
        self.prefix = prefix
        self.names = [f"{prefix}/{name}" for name in NAMES]
        versions = [V3, V3, V5, V5, V5]
        self.devices = [Device(f"{prefix}-{n}", version) for n, version in enumerate(versions)]
        self.messages = 0

    def steps(self, count: int) -> Iterator[Step]:
        actions = [self.publish, self.subscribe, self.unsubscribe, self.leave, self.connect]
        for _ in range(count):
            device = self.random.choice(self.devices)
            (action,) = self.random.choices(actions, [8, 8, 1, 3, 1])
            yield action(device) if device.is_connected else self.connect(device)

    def chance(self, probability: float) -> bool:
        return self.random.random() < probability

    def properties(self) -> dict[str, Any]:
        return {name: value for name, value in PROPERTIES.items() if self.chance(0.2)}

    def message(self, topic: str) -> dict[str, Any]:
        self.messages += 1
        return {
            "topic": topic,
            "payload": b"" if self.chance(0.1) else b"%d" % self.messages,
            "qos": self.random.randrange(3),
            "retain": self.chance(0.4),
        }

    def connect(self, device: Device) -> Step:
        """Connects through any node. That is a takeover if the device is connected."""
        clean = self.chance(0.3)
        # mosquitto 2.0 drops the will if a takeover resumes the session.
        clean |= device.is_connected and device.is_persistent and device.will is not None
        device.is_resumed = device.is_persistent and not clean
        if not device.is_resumed:
            device.filters.clear()
        device.is_connected = True
        device.is_persistent = not clean if device.version == V3 else self.chance(0.7)
        device.will = None
        if self.chance(0.6):
            message = self.message(self.random.choice(self.names))
            device.will = Will(**message, properties=self.properties())
        arguments = {
            "node": self.random.randrange(3),
            "version": device.version,
            "clean": clean,
            "will": device.will,
            "SessionExpiryInterval": 3600 if device.is_persistent else 0,
        }
        return Step("connect", device.id, arguments)

    def leave(self, device: Device) -> Step:
        device.is_connected = False
        ways = ["disconnect", "hang_up", "hang_up_before_acknowledging"]
        if device.version == V5:
            ways += ["disconnect_with_will", "end_session"]
        way = self.random.choice(ways)
        device.is_persistent &= way != "end_session"
        return Step(way, device.id, {})

    def publish(self, device: Device) -> Step:
        names = self.names + ([device.will.topic] * 4 if device.will else [])
        topics = self.random.choices(names, k=self.random.choice([1, 1, 3, 12]))
        messages = [self.message(topic) | self.properties() for topic in topics]
        return Step("publish", device.id, {"messages": messages})

    def subscribe(self, device: Device) -> Step:
        wanted = f"{self.prefix}/{self.random.choice(FILTERS)}"
        matched = [name for name in self.names if topic_matches_sub(wanted, name)]
        # MQTT lets a broker send one message or several for overlapping subscriptions.
        for other in sorted(device.filters):
            if any(topic_matches_sub(other, name) for name in matched):
                wanted = other
        # mosquitto 2.0 keeps these two options when a subscription is replaced.
        flags = self.random.choice([0, 0, NO_LOCAL]) | self.random.choice([0, RETAIN_AS_PUBLISHED])
        flags = device.filters.setdefault(wanted, flags)
        options = self.random.randrange(3)
        if device.version == V5:
            handling = self.random.choice([0, 0, RETAINED_IF_NEW, NO_RETAINED])
            # mosquitto 2.0 does not apply No Local to retained messages.
            options |= flags | (NO_RETAINED if flags & NO_LOCAL else handling)
        arguments = {"topic_filter": wanted, "options": options}
        if self.chance(0.5):
            arguments["SubscriptionIdentifier"] = self.random.randrange(1, 1 << 28)
        return Step("subscribe", device.id, arguments)

    def unsubscribe(self, device: Device) -> Step:
        topic_filter = self.random.choice([*sorted(device.filters), f"{self.prefix}/none"])
        device.filters.pop(topic_filter, None)
        return Step("unsubscribe", device.id, {"topic_filter": topic_filter})
