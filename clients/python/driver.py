"""The conformance driver: driver.py COMMAND JSON. See ../README.md."""

import contextlib
import functools
import http.client
import itertools
import json
import os
import sys
import threading
import time
from collections import Counter
from collections.abc import Callable
from concurrent.futures import Future
from typing import Any
from urllib.parse import urlsplit

import sprawl

Settings = dict[str, Any]
BENCH_PAYLOAD_BYTES = 1024
_output_lock = threading.Lock()


def emit(**fields: object) -> None:
    with _output_lock:
        print(json.dumps(fields), flush=True)


def keyring(settings: Settings) -> sprawl.Keyring | None:
    return sprawl.Keyring.load(settings["keyring"]) if settings.get("keyring") else None


def admin(client: sprawl.Client, settings: Settings) -> bool:
    def names() -> list[str]:
        return [topic["name"] for topic in client.list_topics()]

    topic = settings["topic"]
    temporary = f"{settings['topic']}.temporary"
    client.create_topic(topic, partitions=settings["partitions"])
    client.create_topic(temporary)
    assert len(client.describe_topic(topic)["partitions"]) == settings["partitions"]
    assert client.update_topic(temporary, retention="1h")["retention"] == 3600
    assert {topic, temporary} <= set(names())
    client.delete_topic(temporary)
    return temporary not in names()


def produce(client: sprawl.Client, settings: Settings) -> bool:
    failed = threading.Event()

    def report(index: int, future: Future[sprawl.Receipt]) -> None:
        try:
            id, partition, offset, _ = future.result()
            emit(index=index, id=id, partition=partition, offset=offset)
        except sprawl.PublishError as error:
            failed.set()
            print(f"message {index}: {error}", file=sys.stderr)
            emit(
                index=index,
                error="not_stored" if isinstance(error, sprawl.NotStored) else "unknown",
            )

    def inject(carrier: dict[str, str]) -> None:
        if settings.get("traceparent"):
            carrier["traceparent"] = settings["traceparent"]

    options = sprawl.ProducerOptions(keyring=keyring(settings), inject_trace=inject)
    with client.producer(options) as producer:
        began = time.monotonic()
        for index in range(settings["count"]):
            if settings.get("rate"):
                time.sleep(max(0, began + index / settings["rate"] - time.monotonic()))
            future = producer.send(
                settings["topic"],
                str(index),
                key=f"k{index % settings['keys']}",
                deliver_at=settings.get("deliver_at"),
            )
            future.add_done_callback(functools.partial(report, index))
    return not failed.is_set()


def unobserved(client: sprawl.Client, settings: Settings) -> bool:
    def is_reported(finish: Callable[[], None]) -> bool:
        try:
            finish()
        except sprawl.NotStored:
            return True
        return False

    producer = client.producer()
    producer.send(settings["topic"], settings["payload"])
    flush = is_reported(producer.flush)
    second_flush = is_reported(producer.flush)
    producer.send(settings["topic"], settings["payload"])
    emit(flush=flush, second_flush=second_flush, close=is_reported(producer.close))
    return True


def manage(client: sprawl.Client, settings: Settings) -> bool:
    client.create_topic(settings["topic"], partitions=settings["partitions"])
    client.update_subscription(settings["subscription"], max_deliver=settings["max_deliver"])
    client.seek(settings["subscription"], settings["seek"])
    return True


def pick(settings: Settings, *names: str) -> Settings:
    return {name: settings[name] for name in names if name in settings}


def open_consumer(client: sprawl.Client, settings: Settings) -> sprawl.Consumer:
    options = sprawl.ConsumerOptions(
        start="earliest",
        poll_wait=0.2,
        keyring=keyring(settings),
        settings=pick(settings, "max_deliver", "backoff"),
        **pick(settings, "ack_wait", "session_timeout", "update_existing"),
        **pick(settings, "concurrency", "retry_delay"),
    )
    if "group" in settings:
        return client.join(settings["group"], settings["topic"], options)
    return client.subscribe(settings["subscription"], settings["topic"], options)


def work(client: sprawl.Client, settings: Settings) -> bool:
    url = urlsplit(settings["handler"])
    consumer = open_consumer(client, settings)

    def handle(message: sprawl.Message) -> None:
        payload = (message.payload or b"").decode()
        body = json.dumps({"key": message.key, "payload": payload, "attempt": message.attempt})
        with contextlib.closing(http.client.HTTPConnection(url.netloc)) as connection:
            connection.request("POST", url.path, body)
            if (response := connection.getresponse()).status != 200:
                raise RuntimeError(response.read().decode())

    def run() -> None:
        try:
            consumer.run(handle)
        except sprawl.SprawlError as error:
            print(error, file=sys.stderr, flush=True)
            os._exit(1)

    threading.Thread(target=run, daemon=True).start()
    sys.stdin.read()
    return True


def consume(client: sprawl.Client, settings: Settings) -> bool:
    consumer = open_consumer(client, settings)
    seen = set()
    for message in consumer:
        position = {"partition": message.partition, "offset": message.offset}
        if message.error:
            emit(**position, error="decryption")
        else:
            emit(
                **position,
                key=message.key,
                payload=None if message.payload is None else message.payload.decode(),
                attempt=message.attempt,
                traceparent=message.traceparent,
            )
        time.sleep(settings.get("hold", 0))
        message.ack()
        seen.add((message.partition, message.offset))
        if len(seen) >= settings["count"]:
            if "seek" not in settings:
                return True
            consumer.seek(settings.pop("seek"))
    return False


def bench(client: sprawl.Client, settings: Settings) -> bool:
    payload = os.urandom(BENCH_PAYLOAD_BYTES)
    topic = settings["topic"]
    outcomes: Counter[bool] = Counter()

    def count(future: Future[sprawl.Receipt]) -> None:
        with _output_lock:
            outcomes[future.exception() is None] += 1

    began = time.monotonic()
    with client.producer(sprawl.ProducerOptions(keyring=keyring(settings))) as producer:
        while time.monotonic() < began + settings["seconds"]:
            producer.send(topic, payload).add_done_callback(count)
    emit(messages=outcomes[True], seconds=time.monotonic() - began)
    return outcomes[False] == 0


def main() -> int:
    functions = (admin, manage, produce, unobserved, consume, work, bench)
    commands = {one.__name__: one for one in functions}
    command = commands[sys.argv[1]]
    settings = json.loads(sys.argv[2])
    options = pick(settings, "token", "ca_cert", "client_cert", "client_key")
    options |= pick(settings, "close_timeout", "compression")
    if tokens := settings.get("tokens"):
        options["token_provider"] = itertools.chain(tokens, itertools.repeat(tokens[-1])).__next__
    try:
        with sprawl.Client(settings["nodes"], **options) as client:
            return 0 if command(client, settings) else 1
    except sprawl.CloseError as error:
        emit(unsent=error.unsent, unsettled=error.unsettled)
        return 1


if __name__ == "__main__":
    sys.exit(main())
