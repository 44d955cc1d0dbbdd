"""Lookups of routes, and sending to the leaders of partitions."""

import asyncio
import hashlib
import threading
from unittest import mock

import pytest
from mock_node import DROP, WAIT_SECONDS, problem, results, store_all, wait_for

from sprawl import AsyncClient, Client, NotStored, ProducerOptions, _producer, _routes, _senders

HALVES = [
    {"start": "0000000000000000", "partition": 1},
    {"start": "8000000000000000", "partition": 0},
]
# The SHA-256 of these starts with 3e and 2e, and with ca and aa.
LOW_KEYS = "bc"
HIGH_KEYS = "ah"


def set_routes(nodes, leaders, routing="range"):
    ranges = HALVES if routing == "range" else []
    for index, node in enumerate(nodes):
        node.routes = {
            "node": f"n{index}",
            "routing": routing,
            "leaders": leaders,
            "ranges": ranges,
        }


def wait_for_lookup():
    wait_for(lambda: all(thread.name != "sprawl-routes" for thread in threading.enumerate()))


def warm_up(producer, nodes, topic="t"):
    """Sends a message that starts a lookup if one is due, and returns the lookups per node."""
    producer.send(topic, "x")
    producer.flush()
    wait_for_lookup()
    lookups = [len(node.seen("routes")) for node in nodes]
    for node in nodes:
        node.requests.clear()
    return lookups


def send_keys(producer, keys):
    """Sends one batch with the ids 0, 1, 2…, and checks that each future has its own receipt."""
    futures = [producer.send("t", "x", key=key, id=str(n)) for n, key in enumerate(keys)]
    producer.flush()
    assert [future.result().id for future in futures] == [str(n) for n in range(len(keys))]


def received(nodes):
    return [["".join(batch) for batch in node.batches()] for node in nodes]


@pytest.fixture(autouse=True)
def one_lane(monkeypatch):
    """Puts all keys into one batch, and allows for a slow machine."""
    monkeypatch.setattr(_producer, "LANES", 1)
    monkeypatch.setattr(_routes, "LOOKUP_SECONDS_MAX", WAIT_SECONDS)


@pytest.fixture
def nodes(start_node):
    """The first node is the current one. The second leads the low keys, the third the high ones."""
    nodes = [start_node() for _ in range(3)]
    set_routes(nodes, ["n2", "n1"])
    return nodes


@pytest.fixture
def client(nodes):
    with Client([node.url for node in nodes]) as client:
        yield client
    wait_for_lookup()


@pytest.fixture
def producer(client):
    return client.producer(ProducerOptions(linger=20))


@pytest.mark.parametrize(
    ("key", "expected"),
    [
        (b"21", -973932308),
        (b"foobar", -790332482),
        (b"abc", 479470107),
        (b"a-little-bit-long-string", -985981536),
        (b"a-little-bit-longer-string", -1486304829),
    ],
)
def test_murmur2_is_that_of_kafka(key, expected):
    assert _routes.murmur2(key) == expected % 2**32


def test_range_includes_its_start():
    assert _routes.slot(b"abc") == 0xBA7816BF8F01CFEA
    for start, leader in [("ba7816bf8f01cfea", "upper"), ("ba7816bf8f01cfeb", "lower")]:
        ranges = [{"start": "0" * 16, "partition": 0}, {"start": start, "partition": 1}]
        document = {
            "node": "n",
            "routing": "range",
            "leaders": ["lower", "upper"],
            "ranges": ranges,
        }
        assert _routes.Routes(document).leader_of_key(b"abc") == leader


def test_batch_is_split_by_ranges_into_concurrent_parts_with_one_number(nodes, producer):
    assert warm_up(producer, nodes) == [1, 1, 1]
    both = threading.Barrier(2, timeout=WAIT_SECONDS)

    def store_with_the_other_part(request):
        both.wait()
        return store_all(request)

    for node in nodes[1:]:
        node.script("batch", store_with_the_other_part)
    send_keys(producer, "abhcab")
    assert received(nodes) == [[], ["135"], ["024"]]
    (header,) = {node.requests[0].headers["Sprawl-Writer"] for node in nodes[1:]}
    assert header.endswith("/0/2")


def test_batch_is_split_by_modulo(nodes, producer):
    # Without the sign bit, the hashes are 1173551340 and 1357151166: partitions 3 and 0 of 7.
    set_routes(nodes, ["n1", "n0", "n0", "n2", "n0", "n0", "n0"], "modulo")
    warm_up(producer, nodes)
    send_keys(producer, ["21", "foobar", "21"])
    assert received(nodes) == [[], ["1"], ["02"]]


@pytest.mark.parametrize("routing", ["range", "modulo"])
def test_message_without_a_key_follows_its_id(nodes, producer, routing):
    set_routes(nodes, ["n2", "n1"], routing)
    warm_up(producer, nodes)
    send_keys(producer, [None] * 10)
    expected = {0: "", 1: ""}
    for id in "0123456789":
        digest = hashlib.sha256(id.encode()).digest()
        partition = digest[7] % 2 if routing == "modulo" else int(digest[0] < 0x80)
        expected[partition] += id
    assert received(nodes) == [[], [expected[1]], [expected[0]]]


def test_topic_with_one_leader_needs_no_hash(nodes, producer, monkeypatch):
    monkeypatch.setattr(_routes, "slot", slot := mock.Mock(return_value=0))
    set_routes(nodes, ["n1", "n1"])
    warm_up(producer, nodes)
    send_keys(producer, "ab")
    producer.send("t", "x", id="a")
    producer.send("unrouted", "x", id="b")
    producer.flush()
    assert received(nodes) == [["b"], ["01", "a"], []]
    slot.assert_not_called()


def test_leader_without_a_url_is_reached_through_the_current_node(nodes, producer):
    set_routes(nodes, ["elsewhere", "n1"])
    warm_up(producer, nodes)
    send_keys(producer, "ab")
    assert received(nodes) == [["0"], ["1"], []]


@pytest.mark.parametrize("failure", [DROP, problem(503), results(503)])
def test_failed_leader_is_avoided_until_a_later_lookup(nodes, producer, skip_time, failure):
    warm_up(producer, nodes)
    nodes[2].script("batch", failure)
    send_keys(producer, "ab")
    send_keys(producer, "ab")
    assert received(nodes) == [["0", "0"], ["1", "1"], ["0"]]
    headers = [node.requests[0].headers["Sprawl-Writer"] for node in nodes]
    assert len(set(headers)) == 1
    assert warm_up(producer, nodes, "other") == [1, 0, 0]
    skip_time(31)
    assert warm_up(producer, nodes) == [0, 0, 1]
    send_keys(producer, "ab")
    assert received(nodes) == [[], ["1"], ["0"]]


def test_413_halves_only_the_refused_part(nodes, producer):
    warm_up(producer, nodes)
    nodes[2].script("batch", problem(413))
    send_keys(producer, "abaaba")
    assert received(nodes) == [[], ["14"], ["0235", "02", "35"]]


def test_key_order_is_kept_in_each_part(nodes, producer):
    warm_up(producer, nodes)
    nodes[1].script("batch", results(200, 429))
    nodes[2].script("batch", results(429, 200))
    with pytest.raises(NotStored) as raised:
        send_keys(producer, "abab")
    assert raised.value.id == "0"
    assert received(nodes) == [[], ["13", "3"], ["02"]]


def test_parts_are_sent_without_a_free_thread(nodes, producer, monkeypatch):
    monkeypatch.setattr(_senders, "THREADS_MAX", 1)
    warm_up(producer, nodes)
    send_keys(producer, "ab")
    assert received(nodes) == [[], ["1"], ["0"]]


@pytest.mark.parametrize(
    "response",
    [
        problem(404),
        problem(503),
        DROP,
        (200, {}, b"garbage"),
        (200, {}, {"node": "n1", "routing": "future", "leaders": ["n1"], "ranges": []}),
        (200, {}, {"node": "n1", "routing": "modulo", "leaders": [], "ranges": []}),
        (200, {}, {"node": "n1", "routing": "range", "leaders": ["n1"], "ranges": []}),
        (200, {}, {"node": "n1", "routing": "range", "leaders": ["n1"], "ranges": HALVES}),
    ],
)
def test_failed_lookup_is_kept_and_is_no_outage(nodes, producer, skip_time, caplog, response):
    nodes[0].script("routes", response)
    nodes[1].routes = nodes[2].routes = None
    assert warm_up(producer, nodes) == [1, 1, 1]
    send_keys(producer, "ab")
    assert received(nodes) == [["01"], [], []]
    assert warm_up(producer, nodes) == [0, 0, 0]
    assert caplog.records == []
    skip_time(31)
    assert warm_up(producer, nodes) == [1, 1, 1]


def test_routes_are_refreshed_although_a_node_stays_down(nodes, producer, skip_time):
    nodes[2].script("routes", DROP, DROP)
    warm_up(producer, nodes)
    set_routes(nodes, ["n1", "n1"])
    skip_time(31)
    assert warm_up(producer, nodes) == [1, 0, 1]
    send_keys(producer, "ab")
    assert received(nodes) == [[], ["01"], []]


def test_stale_routes_serve_during_the_only_lookup(nodes, producer, skip_time):
    warm_up(producer, nodes)
    release = threading.Event()
    nodes[0].script("routes", lambda _: release.wait(WAIT_SECONDS) and problem(404))
    skip_time(31)
    send_keys(producer, "ab")
    producer.send("other", "x", id="other")
    send_keys(producer, "ab")
    assert received(nodes) == [["other"], ["1", "1"], ["0", "0"]]
    release.set()
    wait_for_lookup()
    assert [request.path for request in nodes[0].seen("routes")] == ["/topics/t/routes"]


def test_lookup_delays_neither_a_send_nor_close_and_then_ends(nodes, client, producer):
    release = threading.Event()
    nodes[0].script("routes", lambda _: release.wait(WAIT_SECONDS) and problem(404))
    send_keys(producer, "ab")
    wait_for(lambda: nodes[0].seen("routes"))
    client.close()
    release.set()
    wait_for_lookup()
    assert nodes[1].requests == nodes[2].requests == []


def test_full_cache_takes_a_topic_only_after_an_expiry(nodes, producer, skip_time, monkeypatch):
    monkeypatch.setattr(_routes, "TOPICS_MAX", 1)
    warm_up(producer, nodes)
    assert warm_up(producer, nodes, "other") == [0, 0, 0]
    skip_time(31)
    assert warm_up(producer, nodes, "other") == [1, 0, 0]
    assert warm_up(producer, nodes) == [0, 0, 0]


def test_client_with_one_url_looks_nothing_up(node):
    with Client(node.url) as client:
        assert warm_up(client.producer(), [node]) == [0]


def test_async_producer_sends_to_the_leaders(nodes):
    async def main():
        async with AsyncClient([node.url for node in nodes]) as client:
            producer = client.producer(ProducerOptions(linger=20))
            await producer.send("t", "x", id="first")
            await producer.flush()
            await asyncio.to_thread(wait_for_lookup)
            for key in LOW_KEYS + HIGH_KEYS:
                await producer.send("t", "x", key=key, id=key)

    asyncio.run(main())
    assert received(nodes) == [["first"], [LOW_KEYS], [HIGH_KEYS]]
