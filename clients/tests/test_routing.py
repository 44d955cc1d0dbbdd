"""With the URLs of three nodes, each SDK's producer sends its batches to the partition leaders."""

import contextlib
import re

import pytest
from drivers import Driver, publish
from nodes import Node, running_cluster, wait_for
from servers import Proxy

PARTITIONS = 6
KEYS = 32
# The test ends the producer. It must outlast a failed lookup, which an SDK repeats after 30 s.
COUNT = 20_000
RATE = 100
DIRECT_BATCHES = 30


@pytest.fixture(scope="module")
def cluster(tmp_path_factory):
    folder = tmp_path_factory.mktemp("cluster")
    with running_cluster([Node(folder, name=f"node-{number}") for number in (1, 2, 3)]) as nodes:
        yield nodes


def forwarded_calls(cluster):
    texts = (node.request("GET", "/metrics")[1] for node in cluster)
    return sum(int(re.search(r"\nsprawl_calls_total (\d+)", text)[1]) for text in texts)


def test_later_batches_are_not_forwarded(language, cluster):
    first = cluster[0]
    topic = first.create_topic(f"routed-{language}", PARTITIONS)
    wait_for("several leaders", lambda: len({p["leader"] for p in first.partitions(topic)}) > 1)
    before = forwarded_calls(cluster)
    publish(first, topic, [f"k{key}" for key in range(KEYS)])
    assert forwarded_calls(cluster) > before, "one node alone has to forward some of these keys"

    with contextlib.ExitStack() as stack:
        proxies = [stack.enter_context(Proxy(node)) for node in cluster]
        driver = Driver(language, proxies, topic)
        producer = stack.enter_context(driver.start("produce", count=COUNT, keys=KEYS, rate=RATE))

        def next_batches_are_direct():
            calls = forwarded_calls(cluster)
            # Only batches that arrive after that sample count, and they end before the next one.
            earlier = {proxy: len(proxy.seen("batch")) for proxy in proxies}

            def are_answered():
                later = (one for proxy in proxies for one in proxy.seen("batch")[earlier[proxy] :])
                return sum(one.response is not None for one in later) >= DIRECT_BATCHES

            producer.wait_until("more batches", are_answered)
            return forwarded_calls(cluster) == calls

        producer.wait_until("a run of batches without a forwarded call", next_batches_are_direct)
        assert [result for result in producer.lines() if "error" in result] == []
        assert sum(bool(proxy.seen("batch")) for proxy in proxies) > 1
