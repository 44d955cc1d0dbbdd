"""Batching, retries, key order, failure types and backpressure."""

import asyncio
import gc
import threading
from functools import partial
from unittest import mock

import pytest
from interleave import interleavings
from mock_node import DROP, WAIT_SECONDS, problem, refusing_url, results, store_all, wait_for

from sprawl import (
    AsyncClient,
    Client,
    ClosedError,
    ConsumerOptions,
    Keyring,
    NotStored,
    OutcomeUnknown,
    ProducerOptions,
    PublishError,
    Receipt,
)
from sprawl._aio import _Mailbox


def publish(client, keys, **options):
    """Sends one batch with the ids a, b, c…, and returns the type of each message's error."""
    producer = client.producer(ProducerOptions(linger=20, **options))
    futures = [
        producer.send("t", "secret", key=key, id=chr(ord("a") + index))
        for index, key in enumerate(keys)
    ]
    reported = None
    try:
        producer.close()
    except PublishError as error:
        reported = error
    assert reported is next(filter(None, (future.exception() for future in futures)), None)
    return [future.exception() and type(future.exception()) for future in futures]


@pytest.mark.parametrize("failure", [DROP, problem(502), problem(504), (200, {}, b"garbage")])
def test_retry_sends_the_same_ids_and_ciphertext_to_the_next_node(start_node, failure):
    first = start_node()
    second = start_node()
    first.script("batch", failure)
    with Client([first.url, second.url]) as client:
        assert publish(client, "kk", keyring=Keyring({"k": bytes(32)})) == [None, None]
    assert first.batches() == second.batches() == [["a", "b"]]
    assert first.seen("batch")[0].body == second.seen("batch")[0].body
    assert b"secret" not in first.seen("batch")[0].body[0].payload


@pytest.mark.parametrize("refusal", [problem(429, {"Retry-After": 1}), results(503, retry_after=1)])
def test_retry_waits_for_retry_after(node, client, refusal):
    node.script("batch", refusal)
    assert publish(client, "k") == [None]
    assert node.requests[1].time - node.requests[0].time >= 1


@pytest.mark.parametrize(
    ("keys", "statuses", "errors", "retried"),
    [
        ("kkk", (200, 503, 503), [None, None, None], ["b", "c"]),
        ("kkk", (503, 200, 503), [NotStored, None, None], ["c"]),
        ("kk", (504, 200), [OutcomeUnknown, None], None),
        ("kk", (503, 504), [NotStored, None], ["b"]),
        ("kk", (504, 504), [None, None], ["a", "b"]),
        ("kkk", (200, 422, 200), [None, NotStored, None], None),
        ((None, None), (503, 200), [None, None], ["a"]),
    ],
)
def test_retries_keep_key_order(node, client, keys, statuses, errors, retried):
    node.script("batch", results(*statuses))
    assert publish(client, keys) == errors
    assert node.batches()[1:] == ([retried] if retried else [])


def test_new_messages_do_not_join_a_retry_and_all_space_is_returned(node, client):
    producer = client.producer(ProducerOptions(linger=20, batch_messages=3))
    futures = []

    def send_more_and_refuse(request):
        futures.append(producer.send("t", "x", id="d", key="k"))
        return results(200, 422, 503)(request)

    node.script("batch", send_more_and_refuse)
    first = [producer.send("t", "x", id=id, key="k") for id in "abc"]
    with pytest.raises(NotStored):
        producer.flush()
    assert [first[0].result().id, first[1].exception().id, first[2].result().id] == ["a", "b", "c"]
    producer.flush()
    assert futures[0].result(0).id == "d"
    assert node.batches() == [["a", "b", "c"], ["c"], ["d"]]
    assert (producer._buffered_messages, producer._buffered_bytes) == (0, 0)


def test_only_old_messages_expire(node, client, skip_time):
    producer = client.producer(ProducerOptions(linger=20))
    with producer._lock:
        old = producer.send("t", "x", id="old")
        skip_time(61)
        new = producer.send("t", "x", id="new")
    with pytest.raises(NotStored):
        producer.flush()
    assert (type(old.exception(0)), old.exception(0).id) == (NotStored, "old")
    assert new.result(0).id == "new"


def test_failures_have_the_generated_ids(node, client):
    node.script("batch", problem(403))
    error = client.producer().send("t", "x").exception()
    assert node.batches() == [[error.id]]
    with pytest.raises(NotStored):
        client.close()


def test_client_reports_the_failure_of_a_dropped_producer_once(node, client):
    node.script("batch", problem(403))
    client.producer().send("t", "x", id="lost").exception()
    wait_for(lambda: gc.collect() is not None and not client._children)
    with pytest.raises(NotStored) as raised:
        client.close()
    assert raised.value.id == "lost"
    client.close()


def test_empty_keyring_or_file_name_is_rejected(node):
    for options in (ProducerOptions, ConsumerOptions):
        with pytest.raises(TypeError, match="keyring must be a Keyring"):
            options(keyring="")
    for name in ("token", "ca_cert", "client_cert", "client_key"):
        with pytest.raises(ValueError, match="empty"):
            Client(node.url, **{name: ""})


def test_threads_that_share_a_producer_get_their_own_receipts_in_order(node, client):
    producer = client.producer(ProducerOptions(batch_messages=50, buffer_messages=120))
    receipts = {key: [] for key in "abcd"}

    def send(key):
        for number in range(500):
            future = producer.send("t", "x", key=key, id=f"{key}{number}")
            future.add_done_callback(
                lambda done, n=number: receipts[key].append((n, done.result()))
            )

    threads = [threading.Thread(target=send, args=[key]) for key in receipts]
    for thread in threads:
        thread.start()
    for thread in threads:
        thread.join()
    producer.flush()
    sent = [id for batch in node.batches() for id in batch]
    for key, numbered in receipts.items():
        ids = [f"{key}{number}" for number in range(500)]
        assert [receipt.id for _, receipt in sorted(numbered)] == ids
        assert [id for id in sent if id.startswith(key)] == ids


def test_refusal_after_an_ambiguous_attempt_is_unknown(node, client):
    node.script("batch", DROP, problem(403))
    error = client.producer().send("t", "x", id="a").exception()
    assert isinstance(error, OutcomeUnknown)
    assert (error.id, error.status, error.type) == ("a", 403, "urn:sprawl:problem:test")
    with pytest.raises(OutcomeUnknown):
        client.close()


@pytest.mark.parametrize(
    ("status", "stored", "expected"),
    [(503, "no", NotStored), (503, None, OutcomeUnknown), (303, None, OutcomeUnknown)],
)
def test_only_a_refusal_proves_that_nothing_was_stored(
    node, client, skip_time, status, stored, expected
):
    def respond_near_the_timeout(_):
        skip_time(29)
        return problem(status, {"Retry-After": 60}, stored=stored)

    node.script("batch", respond_near_the_timeout)
    future = client.producer(ProducerOptions(delivery_timeout=30)).send("t", "x")
    assert isinstance(future.exception(), expected)
    assert len(node.requests) == 1
    with pytest.raises(expected):
        client.close()


def test_refused_connections_end_as_not_stored():
    with refusing_url() as url, Client(url) as client:
        future = client.producer(ProducerOptions(delivery_timeout=0.3)).send("t", "x")
        assert isinstance(future.exception(), NotStored)
        with pytest.raises(NotStored):
            client.close()


def test_413_halves_the_batch_until_one_message_fails(node, client):
    def refuse_b(request):
        return problem(413) if "b" in [m.id for m in request.body] else store_all(request)

    node.script("batch", *[refuse_b] * 10)
    assert publish(client, "kkkk") == [None, NotStored, None, None]
    assert ["".join(batch) for batch in node.batches()] == ["abcd", "ab", "a", "b", "c", "d"]


@pytest.mark.parametrize("limit", [{"batch_messages": 2}, {"batch_bytes": 60}])
def test_batches_are_limited(node, client, limit):
    publish(client, "kkk", **limit)
    assert node.batches() == [["a", "b"], ["c"]]


def test_four_requests_are_in_flight_and_a_full_buffer_blocks(node, client):
    release = threading.Event()
    node.script("batch", *[lambda r: release.wait(WAIT_SECONDS) and store_all(r)] * 6)
    producer = client.producer(ProducerOptions(batch_messages=1, buffer_messages=5))
    futures = [producer.send("t", "x") for _ in range(5)]
    sender = threading.Thread(target=lambda: futures.append(producer.send("t", "x")))
    sender.start()
    wait_for(lambda: len(node.requests) == 4)
    sender.join(0.2)
    assert (len(futures), len(node.requests), futures[0].cancel()) == (5, 4, False)
    release.set()
    sender.join()
    producer.flush()
    assert len({future.result(0).id for future in futures}) == 6


def test_invalid_arguments_and_a_closed_producer_raise(client):
    with client.producer() as producer:
        for arguments in ({"priority": 10}, {"ttl": -1}, {"key": 7}, {"headers": {"a": 1}}):
            with pytest.raises((TypeError, ValueError)):
                producer.send("t", "x", **arguments)
        for topic, id in [(1, "i"), ([], "i"), ("t", b"i")]:
            with pytest.raises(TypeError, match="must be str"):
                producer.send(topic, "x", id=id)
        assert producer.send("t", "x").result().offset == 0
    with pytest.raises(ClosedError):
        producer.send("t", "x")
    with pytest.raises(ValueError, match="delivery_timeout"):
        ProducerOptions(delivery_timeout=101)


def test_mutable_payload_is_copied_by_send(node, client):
    payload = bytearray(b"old")
    with client.producer(ProducerOptions(linger=20)) as producer:
        producer.send("t", payload)
        payload[:] = b"new"
    assert node.requests[0].body[0].payload == b"old"


def test_tombstone_is_not_encrypted(node, client):
    producer = client.producer(ProducerOptions(keyring=Keyring({"k": bytes(32)})))
    for payload in (None, b""):
        producer.send("t", payload, key="k").result()
    assert [len(request.body[0].payload) for request in node.requests] == [0, 35]
    with pytest.raises(ValueError, match="needs a key"):
        producer.send("t", None)


def test_trace_hook_never_overwrites(node, client):
    context = {"traceparent": "new", "tracestate": "s"}
    options = ProducerOptions(inject_trace=lambda carrier: carrier.update(context, baggage="b"))
    for headers in (None, {"TraceParent": "own"}):
        client.producer(options).send("t", "x", headers=headers).result()
    assert [r.body[0].headers for r in node.requests] == [context, {"TraceParent": "own"}]


def test_async_sends_keep_their_order_under_backpressure(node):
    async def main():
        async with AsyncClient(node.url) as client:
            producer = client.producer(ProducerOptions(buffer_messages=1))
            sends = [producer.send("t", "x", key="k", id=str(n)) for n in range(20)]
            futures = await asyncio.gather(*sends)
            futures[-1].cancel()
            with pytest.raises(NotStored):
                await producer.flush()
            assert isinstance(futures[0].exception(), NotStored)
            assert [f.result().id for f in futures[1:-1]] == [str(n) for n in range(1, 19)]

    node.script("batch", results(422))
    asyncio.run(main())
    assert node.batches() == [[str(n)] for n in range(20)]


def test_async_send_does_not_overtake_a_task_that_is_about_to_wake(node):
    async def main():
        async with AsyncClient(node.url) as client:
            producer = client.producer(ProducerOptions(linger=20))
            await producer.flush()
            async with producer._admission:
                waiting = asyncio.create_task(producer.send("t", "x", id="first"))
                cancelled = asyncio.create_task(producer.send("t", "x", id="cancelled"))
                await asyncio.sleep(0)
                cancelled.cancel()
            await producer.send("t", "x", id="second")
            await waiting
            assert producer._admission.tasks == 0

    asyncio.run(main())
    assert node.batches() == [["first", "second"]]


def test_async_sends_let_other_tasks_run(node):
    async def main():
        async with AsyncClient(node.url) as client:
            producer = client.producer()
            other = asyncio.create_task(asyncio.sleep(0))
            for _ in range(1000):
                await producer.send("t", "x")
            assert other.done()

    asyncio.run(main())


@pytest.mark.parametrize("order", [1, -1])
def test_outcome_that_races_with_the_loop_is_delivered(order):
    receipt = Receipt("a", 0, 0, False)
    for race in interleavings():
        mailbox = _Mailbox()
        future = mock.Mock(**{"cancelled.return_value": False})
        wake = future.get_loop().call_soon_threadsafe
        mailbox.put(future, receipt)
        wake.reset_mock()
        steps = [partial(mailbox.put, future, receipt), mailbox.resolve_futures]
        race(*steps[::order])
        if wake.called:
            mailbox.resolve_futures()
        assert future.set_result.call_count == 2


@pytest.mark.parametrize("method", ["result", "exception"])
@pytest.mark.parametrize("is_same_batch", [True, False])
def test_callback_cannot_wait_for_a_message_that_it_holds_up(start_node, method, is_same_batch):
    errors = []
    with (
        Client([start_node().url]) as client,
        client.producer(ProducerOptions(linger=20)) as sender,
    ):

        def wait_for_next(_):
            awaited = second if is_same_batch else sender.send("t", "third", key="k")
            try:
                getattr(awaited, method)()
            except RuntimeError as error:
                errors.append(str(error))

        first = sender.send("t", "first", key="k")
        second = sender.send("t", "second", key="k")
        first.add_done_callback(wait_for_next)
        sender.flush()
    assert errors == ["waiting for this message would deadlock in a future's callback"]
    assert isinstance(second.result(), Receipt)


def test_callback_may_wait_for_a_message_of_another_producer(start_node):
    receipts = []
    with (
        Client([start_node().url]) as client,
        client.producer() as other,
        client.producer(ProducerOptions(linger=20)) as producer,
    ):
        first = producer.send("t", "first")
        first.add_done_callback(lambda _: receipts.append(other.send("t", "second").result()))
    assert [type(receipt) for receipt in receipts] == [Receipt]


def test_duration_that_is_not_a_number_is_refused_by_name(start_node):
    with (
        Client([start_node().url]) as client,
        pytest.raises(TypeError, match="delay must be a number; got str"),
    ):
        client.producer().send("t", "late", delay="10m")
