"""Publishing and fetching."""

import base64

from calls import Code, Stream, fails, numbered, payloads, retrying, seconds, tokens
from sprawl.v1.publisher_pb2 import STORED_NO, STORED_YES, PublishStreamRequest


def test_every_field_is_stored_and_readable_over_http(node, client, topic):
    fields = {"id": "one", "key": "k", "content_type": "a/b", "priority": 7, "producer": "p"}
    fields |= {"topic": topic, "payload": b"\xff\x00", "headers": {"h": "v"}, "sequence": 0}
    stored = client.Publish(message={**fields, "ttl": seconds(600), "delay": seconds(1.5)})
    assert (stored.id, stored.offset, stored.duplicate) == ("one", 0, False)

    (message,) = client.fetch_all(topic)
    assert {name: getattr(message, name) for name in fields} == fields
    assert message.expires_at - message.timestamp == seconds(600)
    assert message.deliver_at - message.timestamp == seconds(1.5)
    (shown,) = node.get(f"/topics/{topic}/messages")["messages"]
    assert (base64.b64decode(shown["payload_base64"]), shown["headers"]) == (
        b"\xff\x00",
        {"h": "v"},
    )


def test_binary_keys_and_repeated_headers_are_readable(node, client, topic):
    headers = [
        {"name": "a", "value": "1"},
        {"name": "a", "value": "2"},
        {"name": "b", "value": None},
    ]
    appended = {"key_base64": "/w==", "payload": None, "header_list": headers}
    node.call("POST", f"/topics/{topic}/partitions/0/append", {"messages": [appended]})
    (message,) = client.fetch_all(topic)
    assert (message.binary_key, message.HasField("key"), message.null_payload) == (
        b"\xff",
        False,
        True,
    )
    assert message.headers == {"a": "2"}
    listed = [
        (one.name, one.value if one.HasField("value") else None) for one in message.header_list
    ]
    assert listed == [("a", b"1"), ("a", b"2"), ("b", None)]


def test_publish_creates_its_topic_and_deduplicates(client):
    message = {"topic": "created-by-publish", "id": "same"}
    first = retrying(client.Publish, message=message)
    again = client.Publish(message=message)
    assert (again.partition, again.offset, again.duplicate) == (first.partition, first.offset, True)


def test_rejected_publish_says_that_nothing_was_stored(client, topic):
    with fails(Code.FAILED_PRECONDITION) as trailers:
        client.Publish(message={"topic": topic, "id": "late", "expected_offset": 5})
    assert (trailers["sprawl-stored"], trailers["sprawl-message-id"]) == ("no", "late")
    assert "grpc-retry-pushback-ms" not in trailers
    assert client.fetch_all(topic) == []


def test_messages_of_a_batch_fail_independently(client, topic):
    good = {"topic": topic, "payload": b"good"}
    messages = [good, {"topic": "bad name"}, {**good, "delay": seconds(-1)}, good]
    results = client.PublishBatch(messages=messages).results
    assert [one.stored for one in results] == [STORED_YES, STORED_NO, STORED_NO, STORED_YES]
    assert [one.error.message.split(":")[0] for one in results] == ["", "topic", "delay", ""]
    assert results[1].error.code == Code.INVALID_ARGUMENT.value[0]
    assert [results[0].offset, results[3].offset] == [0, 1]


def test_pipelined_stream_keeps_order(client, topic):
    sent = numbered(1000)
    requests = [
        PublishStreamRequest(messages=[{"topic": topic, "key": "k", "payload": payload}])
        for payload in sent
    ]
    responses = client.PublishStream(requests)
    assert [response.results[0].offset for response in responses] == list(range(1000))
    assert payloads(client.fetch_all(topic)) == sent


def test_stream_keeps_order_on_a_topic_that_requires_a_schema(node, client, topic):
    schema = {"schemaType": "JSON", "schema": '{"type": "array"}'}
    node.call("POST", f"/registry/subjects/{topic}-value/versions", schema)
    node.call("PATCH", f"/topics/{topic}", {"schema": {"subject": f"{topic}-value"}})
    with fails(Code.INVALID_ARGUMENT, "invalid under version 1"):
        client.Publish(message={"topic": topic, "payload": b"{}"})
    # Large and small messages alternate, so that their checks take different times.
    sent = [str([number] * (1 + number % 2 * 5000)).encode() for number in range(60)]
    requests = [
        PublishStreamRequest(messages=[{"topic": topic, "payload": one} for one in (b"{}", valid)])
        for valid in sent
    ]
    for response in client.PublishStream(requests):
        assert [one.stored for one in response.results] == [STORED_NO, STORED_YES]
    assert payloads(client.fetch_all(topic)) == sent


def test_stream_answers_at_once_and_survives_a_rejected_message(client, topic):
    with Stream(client.PublishStream) as stream:
        for name, stored in [(topic, STORED_YES), ("_reserved", STORED_NO), (topic, STORED_YES)]:
            stream.send(PublishStreamRequest(messages=[{"topic": name}]))
            assert [one.stored for one in next(stream.responses).results] == [stored]
        stream.close()
        assert list(stream.responses) == []


def test_large_messages_fit_the_default_limit_of_clients(client, topic):
    sent = [bytes([number]) * 1_040_000 for number in range(20)]
    requests = [PublishStreamRequest(messages=[{"topic": topic, "payload": one}]) for one in sent]
    assert [one.results[0].stored for one in client.PublishStream(requests)] == [STORED_YES] * 20
    assert payloads(client.fetch_all(topic)) == sent
    name = client.subscription(topic)
    pulled = []
    while len(pulled) < len(sent):
        messages = client.Pull(subscription=name, wait=seconds(5)).messages
        client.Ack(subscription=name, tokens=tokens(messages))
        pulled += messages
    assert sorted(payloads(pulled)) == sent
    assert {message.attempt for message in pulled} == {1}


def test_fetch_by_time_and_from_a_recreated_topic(client, topic):
    client.publish(topic, numbered(3))
    page = client.Fetch(topic=topic, max=2)
    assert (payloads(page.messages), page.next_offset, page.end_offset) == (numbered(2), 2, 3)
    assert payloads(client.Fetch(topic=topic, at=page.messages[0].timestamp).messages) == numbered(
        3
    )
    with fails(Code.FAILED_PRECONDITION, "created again"):
        client.Fetch(topic=topic, partition_id=page.partition_id + 1)
