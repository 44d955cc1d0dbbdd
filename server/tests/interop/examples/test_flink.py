import json
from collections import Counter

from confluent_kafka import Producer
from confluent_kafka.schema_registry import SchemaRegistryClient
from confluent_kafka.schema_registry.avro import AvroDeserializer, AvroSerializer
from confluent_kafka.serialization import SerializationContext
from example import INPUTS, PARTITIONS, WAIT_SECONDS_MAX, Example, servers

FIELDS = {"id": "long", "customer": "string", "amount": "long"}
ORDER = {
    "type": "record",
    "name": "Order",
    "fields": [{"name": name, "type": kind} for name, kind in FIELDS.items()],
}


def test_each_total_is_written_once_across_a_restore(cluster, tmp_path):
    for topic in ("orders", "totals"):
        cluster[0].create_topic(topic, PARTITIONS)
    urls = ",".join(f"{node.url}/registry" for node in cluster)
    encode = AvroSerializer(SchemaRegistryClient({"url": urls}), json.dumps(ORDER))
    producer = Producer({"bootstrap.servers": servers(cluster), "enable.idempotence": True})
    totals = Counter()
    expected = []

    def send(number):
        customer = f"customer-{number % 11}"
        order = {"id": number, "customer": customer, "amount": number + 1}
        producer.produce("orders", encode(order, SerializationContext("orders", "value")), customer)
        totals[customer] += order["amount"]
        expected.append({"id": number, "customer": customer, "total": totals[customer]})

    def flink(*options):
        options += (f"execution.checkpointing.dir={tmp_path.as_uri()}/checkpoints",)
        return Example("flink", cluster, "totals", options, {"REGISTRY_URL": urls})

    send(0)
    with flink() as example:
        example.wait_for_output(1)
        example.feed_and_kill_leader(send)
        example.wait_for_output(len(expected))
        for number in range(INPUTS + 1, INPUTS + 50):
            send(number)
            assert producer.flush(WAIT_SECONDS_MAX) == 0

    # The restored job commits the transactions of the checkpoint again, and aborts later ones.
    latest = max(tmp_path.glob("checkpoints/*/chk-*/_metadata"), key=lambda p: p.stat().st_mtime)
    with flink(f"execution.state-recovery.path={latest.as_uri()}") as example:
        send(INPUTS + 50)
        example.wait_for_output(len(expected))

    survivor = next(node for node in cluster if node.process.poll() is None)
    assert survivor.get("/registry/subjects") == ["orders-value", "totals-value"]
    decode = AvroDeserializer(SchemaRegistryClient({"url": f"{survivor.url}/registry"}))
    context = SerializationContext("totals", "value")
    rows = [decode(record.value(), context) for record in example.output()]
    assert sorted(rows, key=lambda row: row["id"]) == expected
