"""Settlement, leases, membership and close."""

import asyncio
import threading

import pytest
from mock_node import DROP, WAIT_SECONDS, problem, pull_response, wait_for

from sprawl import ApiError, AsyncClient, ClosedError, ConsumerOptions, DecryptionError, Keyring
from sprawl._pacing import Retries, Window


def messages(keys):
    return [(offset, key, b"x") for offset, key in enumerate(keys)]


def test_settlements_are_sent_once_and_in_order_despite_failures(node, client):
    node.script("messages", DROP, problem(503))
    node.script("ack", problem(503))
    node.deliver(*messages("abc"))
    with client.subscribe("s", "t") as consumer:
        first, second, third = (consumer.receive() for _ in range(3))
        first.ack()
        first.nack()
        second.nack(1.5, error=KeyError("k"))
        third.dead_letter(error="€" * 400)
    assert [(r.route, r.body) for r in node.requests if r.route.endswith("ack")] == [
        ("ack", {"tokens": ["t0"]}),
        ("ack", {"tokens": ["t0"]}),
        ("nack", {"tokens": ["t1"], "delay": "1500ms", "error": "KeyError: 'k'"}),
        ("nack", {"tokens": ["t2"], "dead_letter": True, "error": "€" * 341}),
    ]


def test_held_and_buffered_leases_are_extended_until_settled(node, client):
    node.ack_wait = 0.15
    node.deliver(*messages("ab"))
    held = client.subscribe("s", "t").receive()
    wait_for(lambda: node.seen("extend"))
    assert node.seen("extend")[0].body == {"tokens": ["t0", "t1"], "by": "150ms"}
    held.ack()
    wait_for(lambda: node.seen("extend")[-1].body["tokens"] == ["t1"])


def test_extension_stops_at_max_lease_and_heartbeats_continue(node, client, skip_time):
    node.ack_wait = 0.15
    node.deliver(*messages("a"))
    client.join("g", "t", ConsumerOptions(max_lease=600)).receive()
    wait_for(lambda: node.seen("extend"))
    skip_time(600)
    wait_for(lambda: any(r.time > node.seen("extend")[-1].time for r in node.seen("heartbeat")))


def test_close_of_a_subscription_releases_what_was_not_handed_out(node, client):
    node.deliver(*messages("abc"))
    with client.subscribe("s", "t") as consumer:
        consumer.receive().ack()
        held = consumer.receive()
    assert (node.tokens("ack"), node.tokens("release"), node.seen("delete")) == (["t0"], ["t2"], [])
    assert consumer.receive() is None
    with pytest.raises(ClosedError):
        held.ack()


def test_close_waits_for_the_handler_and_then_leaves(node, client):
    entered = threading.Event()
    release = threading.Event()
    node.deliver(*messages("ab"))
    consumer = client.join("g", "t")
    threading.Thread(target=consumer.run, args=[lambda _: (entered.set(), release.wait())]).start()
    assert entered.wait(WAIT_SECONDS)
    closer = threading.Thread(target=consumer.close)
    closer.start()
    wait_for(lambda: consumer._inbox.is_stopped)
    release.set()
    closer.join()
    assert [r.route for r in node.requests[-2:]] == ["ack", "delete"]


def test_failed_handler_nacks_and_a_group_skips_the_rest_of_the_key(node, client, caplog):
    handled = []

    def handle(message):
        handled.append(message.offset)
        if message.offset == 0:
            raise ValueError("no database")
        consumer.stop()

    node.deliver(*messages("aab"))
    with client.join("g", "t") as consumer:
        consumer.run(handle)
    assert (handled, node.tokens("nack"), node.tokens("ack")) == ([0, 2], ["t0"], ["t2"])
    assert "ValueError: no database" in caplog.text and "in handle" in caplog.text


def test_dead_letter_discards_only_the_revoked_messages(node, client):
    node.deliver((0, "a", b"x"), (1, "a", b"x"), (2, "a", b"x", 1), (3, "b", b"x"))
    with client.join("g", "t") as consumer:
        consumer.receive().dead_letter()
        assert consumer.receive().offset == 2
    assert node.tokens("nack") == ["t0"]


def test_lost_member_discards_its_buffer_and_joins_again(node, client):
    node.script("ack", problem(404))
    node.deliver(*messages("ab"))
    with client.join("g", "t") as consumer:
        consumer.receive().ack()
        wait_for(lambda: len(node.seen("subscribe")) == 2)
        node.deliver((7, "b", b"x"))
        assert consumer.receive().offset == 7
    assert node.seen("delete")[0].path == "/subscriptions/m2"


def test_permanent_errors_reach_the_caller(node, client):
    node.script("ack", problem(403))
    node.deliver(*messages("a"))
    consumer = client.subscribe("s", "t")
    consumer.receive().ack()
    with pytest.raises(ApiError, match="403"):
        consumer.flush()
    node.script("messages", problem(404))
    with pytest.raises(ApiError, match="404"):
        consumer.receive()


@pytest.mark.parametrize("allow_plaintext", [False, True])
def test_decryption_failure_affects_only_its_message(node, client, allow_plaintext):
    keyring = Keyring({"k": bytes(32)})
    sealed = keyring.encrypt(b"secret", b"a")
    node.deliver((0, "b", sealed), (1, "a", b"plain"), (2, "a", None), (3, "a", sealed))
    options = ConsumerOptions(keyring=keyring, allow_plaintext=allow_plaintext)
    with client.subscribe("s", "t", options) as consumer:
        moved, plain, null, valid = (consumer.receive() for _ in range(4))
        moved.dead_letter()
    with pytest.raises(DecryptionError):
        print(moved.payload)
    if allow_plaintext:
        assert (plain.payload, null.payload) == (b"plain", None)
    else:
        assert plain.error and null.error
    assert valid.payload == b"secret" and "secret" not in repr(valid)
    assert node.tokens("nack") == ["t0"]


def test_async_consumer_survives_cancellation_and_closes_gracefully(node):
    async def main():
        entered = asyncio.Event()

        async def handle(_message):
            entered.set()
            await asyncio.sleep(0.2)

        async with AsyncClient(node.url) as client:
            consumer = await client.join("g", "t")
            assert await consumer.receive(0.05) is None
            with pytest.raises(asyncio.TimeoutError):
                await asyncio.wait_for(consumer.receive(), 0.05)
            node.deliver(*messages("a"))
            running = asyncio.create_task(consumer.run(handle))
            await entered.wait()
        await running

    asyncio.run(main())
    assert (node.tokens("ack"), len(node.seen("delete"))) == (["t0"], 1)


def test_close_releases_the_messages_of_an_open_pull(node, client):
    consumer = client.subscribe("s", "t")

    def respond_during_close(_):
        wait_for(lambda: consumer._inbox.is_stopped)
        return 200, {}, pull_response(*messages("a"))

    node.script("messages", respond_during_close)
    assert consumer.receive(0) is None
    wait_for(lambda: node.seen("messages"))
    consumer.close()
    assert node.tokens("release") == ["t0"]


def test_async_handlers_overlap_by_key_and_cancellation_releases(node):
    async def main():
        entered = asyncio.Queue()

        async def handle(message):
            entered.put_nowait(message.offset)
            await asyncio.Event().wait()

        async with AsyncClient(node.url) as client:
            consumer = await client.subscribe("s", "t", ConsumerOptions(concurrency=2))
            running = asyncio.create_task(consumer.run(handle))
            assert [await entered.get(), await entered.get()] == [0, 2]
            running.cancel()
            await asyncio.wait([running])
            assert entered.empty()

    node.deliver(*messages("aabc"))
    asyncio.run(main())
    assert (sorted(node.tokens("release")), node.seen("nack")) == (["t0", "t1", "t2", "t3"], [])


@pytest.mark.parametrize("concurrency", [1, 3])
def test_async_run_resumes_after_a_pause(node, concurrency):
    async def main():
        async def handle(message):
            if message.offset < 12:
                raise ConnectionError
            consumer.stop()

        async with AsyncClient(node.url) as client:
            options = ConsumerOptions(concurrency=concurrency, retry_delay=0.02)
            consumer = await client.subscribe("s", "t", options)
            await consumer.run(handle)

    node.deliver(*messages("a" * 13))
    asyncio.run(main())
    assert (len(node.tokens("nack")), node.tokens("ack")) == (12, ["t12"])


def test_updated_backoff_replaces_the_default_delay(node, client):
    node.script("g", (200, {}, {"ack_wait": 30, "backoff": [1]}))
    node.deliver(*messages("a"))
    with client.join("g", "t") as consumer:
        consumer.update(backoff=["1s"])
        consumer.run(lambda _: (consumer.stop(), 1 / 0))
    assert node.seen("g")[0].body == {"backoff": ["1s"]}
    error = "ZeroDivisionError: division by zero"
    assert node.seen("nack")[0].body == {"tokens": ["t0"], "error": error}


def test_window_doubles_while_fast_and_shrinks_at_once():
    window = Window(10)
    sizes = [1]
    for elapsed in (0, 0, 0, 0, 0.3, 5):
        window.on_response(sizes[-1], 0)
        sizes.append(window.next_size(elapsed))
    assert sizes == [1, 2, 4, 8, 10, 3, 1]


def test_window_starts_again_after_an_empty_pull() -> None:
    window = Window(10)
    window.on_response(4, 0)
    assert window.next_size(0) == 8
    window.on_response(0, 2)
    assert window.next_size(2) == 1


def test_retry_delays_grow_and_repeated_failures_pause_until_a_success():
    retries = Retries(ConsumerOptions())
    assert [retries.on_failure(n, 50) for n in range(1, 10)] == [2, 8, 32, 128, *[300] * 5]
    assert retries.resume_at == 0
    assert (retries.on_failure(10_000, 50), retries.resume_at) == (300, 52)
    retries.on_success()
    assert retries.resume_at == 0


async def coroutine(_message):
    pass


async def missing_await(message):
    return coroutine(message)


def generator(message):
    yield message


@pytest.mark.parametrize("concurrency", [1, 3])
@pytest.mark.parametrize("handler", [coroutine, generator, None])
def test_unusable_handler_ends_run_and_costs_no_message(node, client, handler, concurrency):
    node.deliver(*messages("ab"))
    consumer = client.subscribe("s", "t", ConsumerOptions(concurrency=concurrency))
    with consumer, pytest.raises(TypeError, match="the handler"):
        consumer.run(handler)
    assert node.seen("ack") == node.seen("nack") == []
    assert sorted(node.tokens("release")) == (["t0", "t1"] if handler else [])


@pytest.mark.parametrize("concurrency", [1, 3])
@pytest.mark.parametrize("handler", [repr, missing_await, None])
def test_unusable_handler_ends_async_run_and_costs_no_message(node, handler, concurrency):
    async def main():
        async with AsyncClient(node.url) as client:
            consumer = await client.subscribe("s", "t", ConsumerOptions(concurrency=concurrency))
            await consumer.run(handler)

    node.deliver(*messages("ab"))
    with pytest.raises(TypeError, match="the handler"):
        asyncio.run(main())
    assert node.seen("ack") == node.seen("nack") == []
    assert sorted(node.tokens("release")) == (["t0", "t1"] if handler else [])
