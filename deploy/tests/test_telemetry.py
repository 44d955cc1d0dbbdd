"""Traces, metrics and log ids of real nodes, as an OTLP receiver sees them."""

import contextlib
import http.client
import itertools
import json
import re
import secrets
import socket
import ssl
import struct
import subprocess
import time

import pytest
from confluent_kafka import Consumer, Producer, TopicPartition
from nodes import AUTHENTICATION, BINARIES, Node, wait_for
from opentelemetry.proto.metrics.v1.metrics_pb2 import (
    AGGREGATION_TEMPORALITY_CUMULATIVE,
)
from otlp_receiver import Receiver, attributes
from websockets.sync.client import connect

SECRET = "not-for-telemetry"
PROMPT = {"OTEL_BSP_SCHEDULE_DELAY": "50", "OTEL_METRIC_EXPORT_INTERVAL": "200"}
BATCH_SPANS_MAX = 32


class TracedNode(Node):
    """A node whose only OTEL_* variables are the given ones."""

    def __init__(self, folder, endpoint=None, variables=(), **options):
        super().__init__(folder, **options)
        self.variables = {"OTEL_EXPORTER_OTLP_ENDPOINT": endpoint} if endpoint else {}
        self.variables |= PROMPT | dict(variables)

    def post(self, path, body, headers=()):
        client = http.client.HTTPConnection("127.0.0.1", self.http_port, timeout=30)
        with contextlib.closing(client):
            client.request(
                "POST", path, body if isinstance(body, bytes) else json.dumps(body), dict(headers)
            )
            response = client.getresponse()
            return response.status, json.loads(response.read())

    def publish(self, topic, http_headers=(), **fields):
        message = {"topic": topic, "payload": SECRET, **fields}
        status, result = self.post("/publish", message, http_headers)
        assert status == 200, result
        return result

    def subscribe(self, topic):
        self.call("POST", "/subscribe", {"id": topic, "topics": [topic]})
        return f"/subscriptions/{topic}"

    def stored_headers(self, topic):
        page = self.get(f"/topics/{topic}/messages?offset=0&max=1000")
        return [message.get("headers") or {} for message in page["messages"]]

    def metric(self, series):
        found = re.search(
            f"^{re.escape(series)} (.*)$", self.request("GET", "/metrics")[1], re.MULTILINE
        )
        return float(found[1])


class Parent:
    """A span of an instrumented client."""

    def __init__(self, flags="01"):
        self.trace = secrets.token_hex(16)
        self.id = secrets.token_hex(8)
        self.headers = {"traceparent": f"00-{self.trace}-{self.id}-{flags}"}


@pytest.fixture
def receiver():
    with Receiver() as receiver:
        yield receiver


@pytest.fixture(scope="module")
def traces():
    with Receiver() as receiver:
        yield receiver


@pytest.fixture(scope="module")
def node(traces, tmp_path_factory):
    variables = {"OTEL_METRICS_EXPORTER": "none"}
    with TracedNode(tmp_path_factory.mktemp("traced"), traces.url, variables) as node:
        yield node
    assert not traces.metrics
    assert not any(SECRET.encode() in body for _, _, body in traces.requests)


def await_earlier_spans(node, receiver):
    """Spans are exported in the order in which they end, so a later one marks the earlier ones."""
    marker = Parent()
    node.post("/publish", {}, marker.headers)
    receiver.span("POST /publish", trace=marker.trace)


def test_self_test_passes_on_a_traced_node(tmp_path, receiver):
    with TracedNode(tmp_path, receiver.url) as node:
        command = [BINARIES / "sprawlctl", "-n", f"http://127.0.0.1:{node.http_port}", "test"]
        result = subprocess.run(command, capture_output=True, text=True, check=False)
    assert result.returncode == 0, result.stdout + result.stderr


def test_one_trace_connects_a_publish_its_forwarding_and_its_delivery(tmp_path, receiver):
    variables = {"OTEL_METRICS_EXPORTER": "none"}
    nodes = [TracedNode(tmp_path, receiver.url, variables, name=f"node-{n}") for n in (1, 2, 3)]
    seeds = ",".join(f"127.0.0.1:{node.peer_port}" for node in nodes)
    with contextlib.ExitStack() as stack:
        for node in nodes:
            node.flags += ["--seeds", seeds]
            node.start()
            stack.push(node)
        for node in nodes:
            node.wait_until_ready()
        nodes[0].create_topic("orders")
        subscription = nodes[0].subscribe("orders")
        for node in nodes:
            wait_for("the subscription", lambda n=node: n.request("GET", subscription)[0] == 200)
        leader = nodes[0].partitions("orders")[0]["leader"]
        entry, delivering = [node for node in nodes if node.name != leader]
        client = Parent()
        entry.publish("orders", client.headers | {"tracestate": "vendor=1"}, id="order-1")
        (message,) = delivering.get(f"{subscription}/messages?wait=20s")["messages"]
        request, publish, forward, deliver = (
            receiver.span(name, trace=client.trace)
            for name in ("POST /publish", "publish orders", "forward orders", "deliver orders")
        )
        pull = receiver.span("GET /subscriptions/{id}/messages")

    assert (request.parent, request.kind, request.node) == (client.id, "SERVER", entry.name)
    assert (publish.parent, publish.kind, publish.node) == (request.id, "PRODUCER", entry.name)
    assert (forward.parent, forward.kind, forward.node) == (publish.id, "CLIENT", entry.name)
    assert (deliver.parent, deliver.kind, deliver.node) == (publish.id, "CONSUMER", delivering.name)
    assert deliver.links == [pull.id]
    assert message["headers"] == {"traceparent": publish.traceparent, "tracestate": "vendor=1"}
    assert request.attributes["http.response.status_code"] == 200
    assert forward.attributes["messaging.sprawl.leader"] == leader
    assert deliver.attributes["messaging.destination.subscription.name"] == "orders"
    for span, operation in ((publish, "send"), (deliver, "receive")):
        expected = {
            "messaging.system": "sprawl",
            "messaging.operation.type": operation,
            "messaging.destination.name": "orders",
            "messaging.destination.partition.id": "0",
            "messaging.message.id": "order-1",
        }
        assert expected.items() <= span.attributes.items()
        assert span.resource["service.name"] == "sprawl"


def binary_batch(topic):
    def field(text):
        return struct.pack("<I", len(text)) + text.encode()

    return struct.pack("<BBI", 1, 1, 2) + (struct.pack("<H", 1) + field(topic) + field(SECRET)) * 2


@pytest.mark.parametrize("topic", ["raw", "batch", "binary", "append"])
def test_each_http_endpoint_adds_the_context(node, traces, topic):
    client = Parent()
    message = {"payload": SECRET}
    node.create_topic(topic)
    path, body, count = {
        "raw": ("/topics/raw/messages", SECRET.encode(), 1),
        "batch": ("/publish/batch", [{"topic": topic, **message}] * 2, 2),
        "binary": ("/publish/batch", binary_batch(topic), 2),
        "append": ("/topics/append/partitions/0/append", {"messages": [message] * 2}, 2),
    }[topic]
    media_type = {"Content-Type": "application/vnd.sprawl.batch"} if topic == "binary" else {}
    assert node.post(path, body, client.headers | media_type)[0] == 200
    publish = traces.span(f"publish {topic}", trace=client.trace)
    assert node.stored_headers(topic) == [{"traceparent": publish.traceparent}] * count
    deliver = traces.span(f"deliver {topic}", parent=publish.id)
    assert deliver.attributes["messaging.sprawl.api"] == "fetch"
    for span in (publish, deliver):
        assert span.attributes.get("messaging.batch.message_count", 1) == count
    assert not traces.find(f"forward {topic}")


def test_websocket_starts_a_trace_for_each_publish(node, traces):
    subscription = node.subscribe(node.create_topic("socket"))
    with connect(f"ws://127.0.0.1:{node.http_port}{subscription}/ws", proxy=None) as stream:
        stream.send(json.dumps({"type": "credit", "messages": 1}))
        stream.send(json.dumps({"type": "publish", "topic": "socket", "payload": SECRET}))
        publish = traces.span("publish socket", parent="")
        deliver = traces.span("deliver socket", parent=publish.id)
    assert {span.attributes["messaging.sprawl.api"] for span in (publish, deliver)} == {"websocket"}


def test_event_stream_continues_the_trace(node, traces):
    subscription = node.subscribe(node.create_topic("events"))
    with contextlib.closing(http.client.HTTPConnection("127.0.0.1", node.http_port)) as client:
        client.request("GET", f"{subscription}/stream")
        response = client.getresponse()
        assert response.status == 200
        node.publish("events")
        deliver = traces.span("deliver events", parent=traces.span("publish events").id)
    assert deliver.attributes["messaging.sprawl.api"] == "sse"


def test_kafka_records_are_unchanged_and_their_traces_continue(node, traces):
    client = Parent()
    settings = {"bootstrap.servers": node.address}
    sent = [None, [("a", None), ("traceparent", client.headers["traceparent"].encode())]]
    producer = Producer(settings)
    node.create_topic("records")
    for headers in sent:
        producer.produce("records", SECRET, headers=headers or [])
    assert producer.flush(30) == 0
    with contextlib.closing(Consumer(settings | {"group.id": "readers"})) as consumer:
        consumer.assign([TopicPartition("records", 0, 0)])
        assert [record.headers() for record in consumer.consume(2, 30)] == sent
    for name in ("publish records", "deliver records"):
        span = traces.span(name)
        assert (span.trace, span.parent) == (client.trace, client.id)
        assert span.attributes["messaging.sprawl.api"] == "kafka"
        assert span.attributes["messaging.sprawl.offset"] == 1


def test_message_keeps_its_own_traceparent(node, traces):
    client = Parent()
    producer = Parent()
    sent = [{"TraceParent": producer.headers["traceparent"]}, {"traceparent": "invalid"}]
    for headers in sent:
        node.publish("own", client.headers, headers=headers)
    assert node.stored_headers("own") == sent
    publish = traces.span("publish own", trace=producer.trace, parent=producer.id, kind="CLIENT")
    assert traces.span("POST /publish", id=publish.links[0]).trace == client.trace
    assert traces.span("deliver own").parent == producer.id


def test_message_at_a_limit_is_stored_without_a_context(node):
    sent = [{f"h{number}": "x" for number in range(100)}, {"h": "x" * (32 * 1024 - 1)}]
    for headers in sent:
        node.publish("full", headers=headers)
    assert node.stored_headers("full") == sent
    node.create_topic("largest")
    batch = {"messages": [{"payload": "x" * (1 << 19)}] * 16}
    status, result = node.post("/topics/largest/partitions/0/append", batch)
    assert status == 200, result
    assert node.stored_headers("largest")[0] == {}


def test_retry_in_another_trace_is_a_duplicate(node, traces):
    first = Parent()
    second = Parent()
    assert not node.publish("retried", first.headers, id="once")["duplicate"]
    assert node.publish("retried", second.headers, id="once")["duplicate"]
    (stored,) = node.stored_headers("retried")
    assert first.trace in stored["traceparent"]
    assert traces.span("publish retried", trace=second.trace).attributes[
        "messaging.sprawl.duplicate"
    ]
    batch = {"writer": {"id": "w", "epoch": 1, "sequence": 0}, "messages": [{"payload": "a"}]}
    results = [node.post("/topics/retried/partitions/0/append", batch)[1] for _ in range(2)]
    assert [result["duplicate"] for result in results] == [False, True]


def test_rejected_publish_has_an_error_status(node, traces):
    message = {"topic": node.create_topic("conflict"), "payload": SECRET, "expected_offset": 5}
    assert node.post("/publish", message)[0] == 409
    assert traces.span("publish conflict", failed=True).attributes["error.type"] == "Conflict"


def test_spans_per_batch_are_bounded_and_skip_unsampled_messages(node, traces):
    parents = [Parent("00") for _ in range(50)] + [Parent() for _ in range(50)]
    batch = [{"topic": "many", "payload": SECRET, "headers": one.headers} for one in parents]
    assert node.post("/publish/batch", batch)[0] == 200
    assert len(node.stored_headers("many")) == 100
    await_earlier_spans(node, traces)
    expected = [parent.id for parent in parents[50 : 50 + BATCH_SPANS_MAX]]
    for name in ("publish many", "deliver many"):
        assert [span.parent for span in traces.find(name)] == expected


def test_sampler_decides_which_messages_get_a_context(tmp_path, receiver):
    variables = {"OTEL_TRACES_SAMPLER": "parentbased_traceidratio", "OTEL_TRACES_SAMPLER_ARG": "0"}
    with TracedNode(tmp_path, receiver.url, variables) as node:
        client = Parent()
        node.publish("sampled")
        node.publish("sampled", client.headers)
        publish = receiver.span("publish sampled")
        assert publish.trace == client.trace
        assert node.stored_headers("sampled") == [{}, {"traceparent": publish.traceparent}]


@pytest.mark.parametrize("log_format", ["text", "json"])
def test_logs_carry_the_ids_of_the_current_span(tmp_path, receiver, log_format):
    flags = ["--log-format", log_format, "--log-level", "info,sprawl_server=debug"]
    with TracedNode(tmp_path, receiver.url, flags=flags) as node:
        client = Parent()
        node.publish("logged", client.headers)
        spans = [receiver.span(name) for name in ("publish logged", "POST /publish")]
    lines = node.log.read_text().splitlines()
    traced = [line for line in lines if client.trace in line]
    for span, message in zip(spans, ("publish completed", "request completed"), strict=True):
        (line,) = [line for line in traced if message in line]
        if log_format == "json":
            assert {"trace_id": span.trace, "span_id": span.id}.items() <= json.loads(line).items()
        else:
            assert line.endswith(f" trace_id={span.trace} span_id={span.id}")
    assert ["trace_id" in line for line in lines if "exporting traces" in line] == [False]


def test_all_metrics_are_exported_with_their_types(tmp_path, receiver):
    variables = {
        "OTEL_EXPORTER_OTLP_METRICS_ENDPOINT": f"{receiver.url}/own",
        "OTEL_METRIC_EXPORT_INTERVAL": "3600000",
        "OTEL_SERVICE_NAME": "broker",
        "OTEL_RESOURCE_ATTRIBUTES": "team=a%2Cb,service.name=replaced",
    }
    with TracedNode(tmp_path, None, variables, flags=AUTHENTICATION) as node:
        for _ in range(3):
            node.call("POST", "/publish", {"topic": "counted", "payload": "a"})
        text = node.request("GET", "/metrics")[1]
        node.stop()
    assert [path for path, _, _ in receiver.requests] == ["/own"]
    (export,) = receiver.metrics
    resource = {"service.name": "broker", "service.instance.id": node.name, "team": "a,b"}
    assert resource.items() <= attributes(export.resource.attributes).items()
    metrics = {metric.name: metric for metric in export.scope_metrics[0].metrics}
    declared = re.findall(r"^# TYPE (\S+) (\S+)\n(?!#)", text, re.MULTILINE)
    assert len(declared) > 50
    for name, kind in declared:
        assert metrics[name].WhichOneof("data") == {"counter": "sum"}.get(kind, kind), name
        assert metrics[name].description

    def of_publishes(data):
        assert data.aggregation_temporality == AGGREGATION_TEMPORALITY_CUMULATIVE
        (point,) = [p for p in data.data_points if attributes(p.attributes)["route"] == "/publish"]
        assert time.time() - 600 < point.start_time_unix_nano / 1e9 < point.time_unix_nano / 1e9
        return point

    requests = metrics["sprawl_http_requests"].sum
    assert requests.is_monotonic and of_publishes(requests).as_int == 3
    assert metrics["sprawl_uptime_seconds"].gauge.data_points[0].as_double > 0
    latency = of_publishes(metrics["sprawl_http_request_duration_seconds"].histogram)
    buckets = re.findall(r'_seconds_bucket\{le="(\S+)",route="/publish"\} (\d+)', text)
    assert [*latency.explicit_bounds, float("inf")] == [float(bound) for bound, _ in buckets]
    assert list(itertools.accumulate(latency.bucket_counts)) == [int(n) for _, n in buckets]
    assert latency.count == 3 and latency.sum > 0


def test_https_endpoint_gets_the_headers_and_the_client_certificate(tmp_path):
    certificate = str(tmp_path / "cert.pem")
    key = str(tmp_path / "key.pem")
    command = ["openssl", "req", "-x509", "-newkey", "rsa:2048", "-nodes", "-subj", "/CN=otlp"]
    command += ["-addext", "subjectAltName=IP:127.0.0.1", "-addext", "basicConstraints=CA:FALSE"]
    subprocess.run([*command, "-keyout", key, "-out", certificate], check=True, capture_output=True)
    tls = ssl.create_default_context(ssl.Purpose.CLIENT_AUTH, cafile=certificate)
    tls.load_cert_chain(certificate, key)
    tls.verify_mode = ssl.CERT_REQUIRED
    variables = {
        "OTEL_EXPORTER_OTLP_CERTIFICATE": certificate,
        "OTEL_EXPORTER_OTLP_CLIENT_CERTIFICATE": certificate,
        "OTEL_EXPORTER_OTLP_CLIENT_KEY": key,
        "OTEL_EXPORTER_OTLP_HEADERS": f"Authorization=Bearer%20{SECRET}",
    }
    with Receiver(tls) as receiver:
        with TracedNode(tmp_path, f"{receiver.url}/base/", variables) as node:
            node.publish("secure")
            receiver.span("publish secure")
            wait_for("metrics", lambda: receiver.metrics)
        assert {(path, headers["Authorization"]) for path, headers, _ in receiver.requests} == {
            (f"/base/v1/{signal}", f"Bearer {SECRET}") for signal in ("traces", "metrics")
        }
        assert SECRET not in node.log.read_text()
        with TracedNode(tmp_path, receiver.url, name="distrustful") as node:
            wait_for("a TLS failure", lambda: "invalid peer certificate" in node.log.read_text())


def test_shutdown_exports_the_queued_spans(tmp_path, receiver):
    with TracedNode(tmp_path, receiver.url, {"OTEL_BSP_SCHEDULE_DELAY": "3600000"}) as node:
        node.publish("last")
        assert not receiver.spans
        node.stop()
    assert len(receiver.find("publish last")) == 1


@pytest.mark.parametrize(
    "variables",
    [
        None,
        {"OTEL_SDK_DISABLED": "true"},
        {"OTEL_TRACES_EXPORTER": "none", "OTEL_METRICS_EXPORTER": "none"},
    ],
)
def test_telemetry_is_off_by_default_and_when_disabled(tmp_path, receiver, variables):
    endpoint = variables and receiver.url
    with TracedNode(tmp_path, endpoint, variables or {}, flags=["--log-level", "debug"]) as node:
        node.publish("plain", Parent().headers)
        assert node.stored_headers("plain") == [{}]
        assert "sprawl_telemetry" not in node.request("GET", "/metrics")[1]
        node.stop()
    assert not receiver.requests
    assert not re.search("trace_id|exporting", node.log.read_text())


def failures(node, signal):
    return node.metric(f'sprawl_telemetry_export_failures_total{{signal="{signal}"}}')


def test_dead_collector_is_counted_and_logged_once(tmp_path):
    with socket.socket() as reserved:
        reserved.bind(("127.0.0.1", 0))
        endpoint = f"http://127.0.0.1:{reserved.getsockname()[1]}/?key={SECRET}"
        with TracedNode(tmp_path, endpoint, {"OTEL_EXPORTER_OTLP_TIMEOUT": "100"}) as node:

            def has_failed_repeatedly():
                node.publish("unseen")
                return min(failures(node, "traces"), failures(node, "metrics")) >= 3

            wait_for("failed exports", has_failed_repeatedly)
            assert node.metric("sprawl_telemetry_dropped_spans_total") >= 3
            assert node.metric("sprawl_telemetry_exported_spans_total") == 0
            node.stop()
    log = node.log.read_text()
    assert log.count("failed to export telemetry") == 2
    assert "opentelemetry" not in log and SECRET not in log


def test_export_resumes_after_the_collector_recovers(tmp_path, receiver):
    receiver.status = 401
    with TracedNode(tmp_path, receiver.url) as node:
        node.publish("before")
        wait_for("failed exports", lambda: failures(node, "traces") and failures(node, "metrics"))
        receiver.status = 200
        node.publish("after")
        receiver.span("publish after")
        wait_for("two log lines", lambda: node.log.read_text().count("has resumed") == 2)
        wait_for("the count", lambda: node.metric("sprawl_telemetry_exported_spans_total") >= 2)
    assert re.search("failed to export telemetry.*401", node.log.read_text())


def test_hanging_collector_delays_neither_publishes_nor_shutdown(tmp_path):
    variables = {"OTEL_EXPORTER_OTLP_TIMEOUT": "600000", "OTEL_BSP_MAX_QUEUE_SIZE": "8"}
    with socket.create_server(("127.0.0.1", 0)) as silent:
        endpoint = f"http://127.0.0.1:{silent.getsockname()[1]}"
        with TracedNode(tmp_path, endpoint, variables) as node:
            for _ in range(50):
                node.publish("stuck")
            # Of 100 spans, at most one batch is in flight, and one is queued.
            assert node.metric("sprawl_telemetry_dropped_spans_total") >= 84
            wait_for("a skipped export", lambda: failures(node, "metrics"))
            # This would time out if the node waited ten minutes for the export.
            node.stop()
    log = node.log.read_text()
    assert log.count("the span queue is full") == 1
    assert "timed out exporting the last telemetry" in log


@pytest.mark.parametrize(
    ("name", "value", "reason"),
    [
        ("OTEL_EXPORTER_OTLP_PROTOCOL", "grpc", "'grpc' is not supported; use http/protobuf"),
        ("OTEL_EXPORTER_OTLP_METRICS_PROTOCOL", "http/json", "use http/protobuf"),
        ("OTEL_EXPORTER_OTLP_ENDPOINT", "RECEIVER", "must be an http:// or https:// URL"),
        ("OTEL_EXPORTER_OTLP_ENDPOINT", f"http://a:{SECRET}@RECEIVER", "credentials"),
        ("OTEL_EXPORTER_OTLP_HEADERS", f"a=b,{SECRET}", "entry 2 must be KEY=VALUE"),
        ("OTEL_EXPORTER_OTLP_HEADERS", f"a b={SECRET}", "entry 1 is not a valid HTTP header"),
        ("OTEL_EXPORTER_OTLP_COMPRESSION", "brotli", "use none"),
        ("OTEL_EXPORTER_OTLP_TIMEOUT", "5s", "must be an integer"),
        ("OTEL_EXPORTER_OTLP_CERTIFICATE", "missing.pem", "missing.pem"),
        ("OTEL_EXPORTER_OTLP_CLIENT_KEY", "key.pem", "set both"),
        ("OTEL_EXPORTER_OTLP_METRICS_TEMPORALITY_PREFERENCE", "delta", "use cumulative"),
        ("OTEL_TRACES_EXPORTER", "zipkin", "use otlp or none"),
        ("OTEL_TRACES_SAMPLER", "sometimes", "use always_on or"),
        ("OTEL_TRACES_SAMPLER_ARG", "1.5", "must be from 0 to 1"),
        ("OTEL_BSP_MAX_EXPORT_BATCH_SIZE", "4096", "from 1 to 2048"),
        ("OTEL_METRIC_EXPORT_INTERVAL", "0", "must be an integer"),
        ("OTEL_RESOURCE_ATTRIBUTES", "share=5%", "entry 1"),
        ("OTEL_SDK_DISABLED", "yes", "use true or false"),
        ("OTEL_PROPAGATORS", "tracecontext,b3", "use tracecontext"),
        ("OTEL_LOGS_EXPORTER", "otlp", "use none"),
    ],
)
def test_invalid_setting_only_causes_a_clear_warning(tmp_path, receiver, name, value, reason):
    value = value.replace("RECEIVER", receiver.url.removeprefix("http://"))
    node = TracedNode(tmp_path, receiver.url, {"OTEL_TRACES_SAMPLER": "traceidratio", name: value})
    with node:
        node.publish("orders")
    log = node.log.read_text()
    assert re.search(f"WARN .* {name}: .*{re.escape(reason)}", log), log
    assert SECRET not in log
