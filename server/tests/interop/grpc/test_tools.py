"""grpcurl, reflection, health checks, traces, and the examples of docs/guide/grpc.md."""

import http.server
import json
import re
import subprocess
import sys
import threading
from pathlib import Path

import pytest
from calls import SERVICES, TIMEOUT, Client, Code, GrpcNode, fails
from grpc_health.v1.health_pb2 import HealthCheckRequest, HealthCheckResponse
from grpc_health.v1.health_pb2_grpc import HealthStub
from grpc_reflection.v1alpha.reflection_pb2 import ServerReflectionRequest
from grpc_reflection.v1alpha.reflection_pb2_grpc import ServerReflectionStub
from nodes import wait_for
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import (
    ExportTraceServiceRequest,
)

MANUAL = Path(__file__).parents[4] / "docs/guide/grpc.md"


def run(*command):
    done = subprocess.run(command, capture_output=True, text=True, timeout=TIMEOUT, check=False)
    assert done.returncode == 0, done.stderr
    return done.stdout


def example(node, containing):
    blocks = re.findall(r"^```\w*\n(.*?)^```", MANUAL.read_text(), re.MULTILINE | re.DOTALL)
    (block,) = [block for block in blocks if containing in block]
    return block.replace("localhost:9090", node.target)


@pytest.mark.smoke
def test_grpcurl_example_publishes_and_subscribes(node):
    output = run("bash", "-ec", example(node, "grpcurl -plaintext"))
    (message,) = json.loads(output[output.rindex("\n{") :])["messages"]
    assert (message["topic"], message["payload"]) == ("greetings", "aGVsbG8=")


@pytest.mark.smoke
def test_python_example_publishes_and_subscribes(node):
    assert run(sys.executable, "-c", example(node, "import grpc")) == "b'hello'\n"


def test_grpcurl_lists_and_describes_with_comments(node):
    listed = run("grpcurl", "-plaintext", node.target, "list").split()
    expected = [f"sprawl.v1.{service.title()}Service" for service in SERVICES]
    expected += [f"grpc.reflection.{version}.ServerReflection" for version in ("v1", "v1alpha")]
    assert sorted(listed) == sorted([*expected, "grpc.health.v1.Health"])
    described = run("grpcurl", "-plaintext", node.target, "describe", "sprawl.v1.NewMessage")
    assert "// The deduplication id." in described


def test_reflection_v1alpha_continues_after_an_unknown_symbol(client):
    symbols = ["no.Such", "sprawl.v1.Topic"]
    requests = (ServerReflectionRequest(file_containing_symbol=symbol) for symbol in symbols)
    unknown, known = ServerReflectionStub(client.channel).ServerReflectionInfo(requests, TIMEOUT)
    assert unknown.error_response.error_code == Code.NOT_FOUND.value[0]
    assert b"sprawl/v1/topic.proto" in known.file_descriptor_response.file_descriptor_proto[0]


def test_health_knows_the_services(client):
    def check(service):
        return HealthStub(client.channel).Check(HealthCheckRequest(service=service), TIMEOUT).status

    for service in ["", "sprawl.v1.PublisherService"]:
        wait_for("SERVING", lambda service=service: check(service) == HealthCheckResponse.SERVING)
    with fails(Code.NOT_FOUND):
        check("other")


def test_trace_context_reaches_the_span_and_the_message(tmp_path):
    spans = []
    trace = "0af7651916cd43dd8448eb211c80319c"
    parent = "b7ad6b7169203331"

    class Collector(http.server.BaseHTTPRequestHandler):
        def do_POST(self):
            body = self.rfile.read(int(self.headers["Content-Length"]))
            for resource in ExportTraceServiceRequest.FromString(body).resource_spans:
                spans.extend(span for scope in resource.scope_spans for span in scope.spans)
            self.send_response(200)
            self.end_headers()

    with http.server.HTTPServer(("127.0.0.1", 0), Collector) as collector:
        threading.Thread(target=collector.serve_forever, daemon=True).start()
        endpoint = f"http://127.0.0.1:{collector.server_port}/v1/traces"
        variables = {"OTEL_EXPORTER_OTLP_TRACES_ENDPOINT": endpoint}
        variables["OTEL_BSP_SCHEDULE_DELAY"] = "50"
        with GrpcNode(tmp_path, variables=variables) as node, Client(node) as client:
            topic = node.create_topic("traced")
            name = "sprawl.v1.PublisherService/Publish"
            client.metadata = [("traceparent", f"00-{trace}-{parent}-01")]
            client.Publish(message={"topic": topic})
            (span,) = wait_for("the span", lambda: [one for one in spans if one.name == name])
            assert (span.trace_id.hex(), span.parent_span_id.hex()) == (trace, parent)
            assert trace in client.fetch_all(topic)[0].headers["traceparent"]
        collector.shutdown()
