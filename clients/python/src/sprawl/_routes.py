"""Finds the node that leads a message's partition.

Routes are only a hint, because every node accepts every message and forwards it.
"""

import bisect
import hashlib
import json
import struct
import threading
import time
from collections import defaultdict
from collections.abc import Mapping, Sequence
from typing import Any, NamedTuple

from ._codec import decode_id_bytes
from ._errors import SprawlError
from ._fork import ProcessLocal
from ._log import log
from ._records import Records
from ._transport import Node, Transport, segment

#: The time for which the result of a lookup is fresh, and for which a failed node is avoided.
REFRESH_SECONDS = 30
LOOKUP_SECONDS_MAX = 2.0
TOPICS_MAX = 1_000

_MURMUR_SEED = 0x9747B28C
_MURMUR_MULTIPLIER = 0x5BD1E995
_U32_MASK = 0xFFFFFFFF


class Routes:
    """A response of `GET /topics/{topic}/routes`."""

    def __init__(self, document: Any) -> None:
        """Raises `LookupError`, `TypeError` or `ValueError` if the document is invalid."""
        self.node_id = str(document["node"])
        self._leaders = [str(leader) for leader in document["leaders"]]
        self.distinct_leaders = frozenset(self._leaders)
        if not self._leaders:
            raise ValueError("the topic has no partitions")
        if document["routing"] not in ("range", "modulo"):
            raise ValueError("unknown routing")
        self._is_modulo = document["routing"] == "modulo"
        ranges = [] if self._is_modulo else document["ranges"]
        self._range_starts = [int(one["start"], 16) for one in ranges]
        self._range_leaders: list[str] = [self._leaders[one["partition"]] for one in ranges]
        if not self._is_modulo and self._range_starts[:1] != [0]:
            raise ValueError("the first range does not start at 0")

    def leader_of_key(self, key: bytes) -> str:
        if self._is_modulo:
            return self._leaders[(murmur2(key) & 0x7FFFFFFF) % len(self._leaders)]
        return self._leader_of_slot(slot(key))

    def leader_of_id(self, id: bytes) -> str:
        """Returns the leader for a message without a key."""
        return self._leader_of_slot(slot(id))

    def _leader_of_slot(self, slot: int) -> str:
        if self._is_modulo:
            return self._leaders[slot % len(self._leaders)]
        return self._range_leaders[bisect.bisect_right(self._range_starts, slot) - 1]


class _Entry(NamedTuple):
    #: None after a failed lookup.
    routes: Routes | None
    expires_at: float


class _Identity(NamedTuple):
    node_id: str
    asked_at: float


class Router(ProcessLocal):
    """A client's cache of routes. Safe to share between threads, and never waits for a node."""

    def __init__(self, transport: Transport) -> None:
        self._transport = transport

    def _reset(self) -> None:
        self._lock = threading.Lock()
        # In the order of expiry.
        self._entries: dict[str, _Entry] = {}
        self._identities: dict[Node, _Identity] = {}
        self._is_looking_up = False

    def split(self, batch: Records) -> Mapping[Node, Sequence[int]]:
        """Returns the ascending indexes of the messages that each node should get.

        The messages of one topic and key go to the same node.
        """
        current = self._transport.node
        if len(self._transport.nodes) == 1:
            return {current: range(len(batch))}
        self._enter_process()
        topics = batch.topics()
        with self._lock:
            snapshot = {topic: self._use_routes(topic) for topic in dict.fromkeys(topics)}
            known = self._known_nodes()

        # Only the topics that have several targets need hashes.
        only_targets: dict[str, Node] = {}
        spread: dict[str, Routes] = {}
        for topic, routes in snapshot.items():
            if routes is None:
                only_targets[topic] = current
                continue
            targets = {known.get(leader, current) for leader in routes.distinct_leaders}
            if len(targets) == 1:
                only_targets[topic] = targets.pop()
            else:
                spread[topic] = routes
        if not spread and len(set(only_targets.values())) == 1:
            return {only_targets[topics[0]]: range(len(batch))}

        parts: defaultdict[Node, list[int]] = defaultdict(list)
        key_leaders: dict[tuple[str, bytes], str] = {}
        messages = zip(topics, batch.order_keys(), batch.heads(), strict=True)
        for index, (topic, order_key, head) in enumerate(messages):
            if topic in only_targets:
                parts[only_targets[topic]].append(index)
                continue
            if order_key is None:
                leader = spread[topic].leader_of_id(decode_id_bytes(head))
            elif order_key in key_leaders:
                leader = key_leaders[order_key]
            else:
                _, key = order_key
                leader = key_leaders[order_key] = spread[topic].leader_of_key(key)
            parts[known.get(leader, current)].append(index)
        return parts

    def _use_routes(self, topic: str) -> Routes | None:
        """Returns the cached routes, and starts a lookup if one is due. Needs the lock."""
        entry = self._entries.get(topic)
        if entry is None:
            if not self._is_looking_up and self._make_room():
                self._start_lookup(topic)
            return None
        if not self._is_looking_up and entry.expires_at <= time.monotonic():
            self._start_lookup(topic)
        return entry.routes

    def _make_room(self) -> bool:
        """Returns whether the cache can take another topic. Needs the lock."""
        if len(self._entries) < TOPICS_MAX:
            return True
        oldest = next(iter(self._entries))
        if self._entries[oldest].expires_at > time.monotonic():
            return False
        del self._entries[oldest]
        return True

    def _known_nodes(self) -> dict[str, Node]:
        """Returns the nodes by their ids. Needs the lock."""
        return {
            identity.node_id: node
            for node, identity in self._identities.items()
            if self._is_known(node)
        }

    def _is_known(self, node: Node) -> bool:
        """A failure voids a node's id until a lookup that is late enough. Needs the lock."""
        identity = self._identities.get(node)
        return identity is not None and not _has_failed_recently(node, identity.asked_at)

    def _start_lookup(self, topic: str) -> None:
        """Needs the lock."""
        thread = threading.Thread(
            target=self._run_lookup, args=[topic], name="sprawl-routes", daemon=True
        )
        try:
            thread.start()
        except RuntimeError:  # The system has no thread left, or the interpreter is exiting.
            return
        self._is_looking_up = True

    def _run_lookup(self, topic: str) -> None:
        routes = None
        try:
            routes = self._look_up(topic)
        finally:
            with self._lock:
                self._entries.pop(topic, None)
                self._entries[topic] = _Entry(routes, time.monotonic() + REFRESH_SECONDS)
                self._is_looking_up = False

    def _look_up(self, topic: str) -> Routes | None:
        now = time.monotonic()
        with self._lock:
            unknown = [
                node
                for node in self._transport.nodes
                if not self._is_known(node) and not _has_failed_recently(node, now)
            ]
        routes = None
        for node in unknown:
            routes = self._ask(node, topic) or routes
        # A node that stays down must not keep the routes from being refreshed.
        current = self._transport.node
        if routes is None and current not in unknown:
            routes = self._ask(current, topic)
        return routes

    def _ask(self, node: Node, topic: str) -> Routes | None:
        transport = self._transport
        timeout = min(transport.timeout, LOOKUP_SECONDS_MAX)
        asked_at = time.monotonic()
        try:
            transport.check_open()
            path = f"/topics/{segment(topic)}/routes"
            response = transport.send(node, "GET", path, None, timeout, may_fail_over=False)
            routes = Routes(json.loads(response))
        except (SprawlError, LookupError, TypeError, ValueError) as error:
            log.debug("no routes for topic %s from %s: %s", topic, node.name, error)
            return None
        with self._lock:
            self._identities[node] = _Identity(routes.node_id, asked_at)
        return routes


def slot(value: bytes) -> int:
    """Returns the position of a key or id among the ranges."""
    return int.from_bytes(hashlib.sha256(value).digest()[:8])


def murmur2(key: bytes) -> int:
    """Returns the 32-bit MurmurHash2 with Kafka's seed, as an unsigned number."""
    word_count = len(key) // 4
    state = _MURMUR_SEED ^ len(key)
    for word in struct.unpack_from(f"<{word_count}I", key):
        mixed = (word * _MURMUR_MULTIPLIER) & _U32_MASK
        mixed = (mixed ^ (mixed >> 24)) * _MURMUR_MULTIPLIER
        state = ((state * _MURMUR_MULTIPLIER) ^ mixed) & _U32_MASK
    if tail := key[4 * word_count :]:
        state ^= int.from_bytes(tail, "little")
        state = (state * _MURMUR_MULTIPLIER) & _U32_MASK
    state = ((state ^ (state >> 13)) * _MURMUR_MULTIPLIER) & _U32_MASK
    return state ^ (state >> 15)


def _has_failed_recently(node: Node, at: float) -> bool:
    return at < node.failed_at + REFRESH_SECONDS
