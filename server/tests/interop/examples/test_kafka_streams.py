from collections import Counter, defaultdict

from confluent_kafka import Producer
from example import PARTITIONS, WAIT_SECONDS_MAX, Example, servers


def test_each_word_is_counted_once(cluster):
    for topic in ("lines", "counts"):
        cluster[0].create_topic(topic, PARTITIONS)
    producer = Producer({"bootstrap.servers": servers(cluster), "enable.idempotence": True})
    sent = Counter()

    def send(number):
        words = ["all", f"a{number % 5}", f"b{number % 7}"]
        sent.update(words)
        producer.produce("lines", " ".join(words), partition=number % PARTITIONS)

    send(0)
    with Example("kafka-streams", cluster, "counts") as example:
        example.wait_for_output(sent.total())
        example.feed_and_kill_leader(send)
        assert producer.flush(WAIT_SECONDS_MAX) == 0
        example.wait_for_output(sent.total())

    counts = defaultdict(list)
    for record in example.output():
        counts[record.key().decode()].append(int(record.value()))
    assert counts == {word: list(range(1, count + 1)) for word, count in sent.items()}
