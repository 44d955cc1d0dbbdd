"""The header `Sprawl-Writer`: batch numbers, lane numbers and resends."""

import asyncio

import pytest
from mock_node import DROP, problem, results

from sprawl import AsyncClient, NotStored, OutcomeUnknown, ProducerOptions


def positions(node):
    """Returns `LANE/NUMBER` of each request, or None if it had no header."""
    headers = [request.headers["Sprawl-Writer"] for request in node.seen("batch")]
    return [header and header.partition("/")[2] for header in headers]


def send_batch(producer, ids):
    """Sends messages of one key, which therefore share a lane. None generates an id."""
    futures = [producer.send("t", "x", key="k", id=id) for id in ids]
    producer.flush()
    return futures


@pytest.fixture
def producer(client):
    return client.producer(ProducerOptions(linger=20))


def test_number_is_kept_for_retries_and_halves_and_grows_with_each_batch(node, producer):
    node.script("batch", DROP, problem(413), results(200, 503))
    futures = send_batch(producer, [None] * 4)
    send_batch(producer, [None, "chosen"])
    assert [len(batch) for batch in node.batches()] == [4, 4, 2, 2, 1, 2]
    assert positions(node) == ["0/1"] * 5 + ["0/2"]
    name = futures[0].result().id.rpartition("-")[0]
    assert node.requests[0].headers["Sprawl-Writer"] == f"{name}/0/1"


def test_lanes_of_a_producer_have_different_numbers(node, client):
    with client.producer(ProducerOptions(batch_messages=1)) as producer:
        for _ in range(4):
            producer.send("t", "x")
    assert sorted(positions(node)) == ["0/1", "1/1", "2/1", "3/1"]


def test_lane_is_replaced_after_an_unknown_outcome_once_its_batch_is_done(node, producer):
    node.script("batch", results(504, 200, 503))
    with pytest.raises(OutcomeUnknown):
        send_batch(producer, [None] * 3)
    send_batch(producer, [None])
    assert positions(node) == ["0/1", "0/1", "1/1"]


def test_lane_is_replaced_after_a_timeout_with_an_unknown_outcome(node, producer, skip_time):
    def drop_after_the_timeout(_):
        skip_time(61)
        return DROP

    node.script("batch", drop_after_the_timeout)
    with pytest.raises(OutcomeUnknown):
        send_batch(producer, [None])
    send_batch(producer, [None])
    assert positions(node) == ["0/1", "1/1"]


def test_lane_is_kept_after_a_refusal(node, producer):
    node.script("batch", results(422))
    with pytest.raises(NotStored):
        send_batch(producer, [None])
    send_batch(producer, [None])
    assert positions(node) == ["0/1", "0/2"]


def test_batch_with_a_resend_has_no_header_in_any_request(node, producer):
    node.script("batch", DROP, problem(403), problem(413))
    with pytest.raises(OutcomeUnknown) as raised:
        send_batch(producer, [None])
    send_batch(producer, [None, raised.value.id])
    send_batch(producer, [None])
    assert positions(node) == ["0/1", "0/1", None, None, None, "1/1"]


def test_async_producer_numbers_batches_and_detects_a_resend(node):
    async def main():
        async with AsyncClient(node.url) as client:
            producer = client.producer()
            receipt = await (await producer.send("t", "x", key="k"))
            for id in (receipt.id, None):
                await (await producer.send("t", "x", key="k", id=id))

    asyncio.run(main())
    assert positions(node) == ["0/1", None, "0/2"]
