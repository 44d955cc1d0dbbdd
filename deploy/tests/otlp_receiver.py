"""An OTLP/HTTP receiver on loopback that decodes with the official protobuf definitions."""

import dataclasses
import http.server
import threading

from nodes import wait_for
from opentelemetry.proto.collector.metrics.v1.metrics_service_pb2 import (
    ExportMetricsServiceRequest,
)
from opentelemetry.proto.collector.trace.v1.trace_service_pb2 import (
    ExportTraceServiceRequest,
)
from opentelemetry.proto.trace.v1 import trace_pb2


def attributes(pairs):
    return {pair.key: getattr(pair.value, pair.value.WhichOneof("value")) for pair in pairs}


@dataclasses.dataclass
class Span:
    name: str
    kind: str
    trace: str
    id: str
    parent: str
    links: list
    failed: bool
    attributes: dict
    resource: dict

    @classmethod
    def of(cls, span, resource):
        assert 0 < span.start_time_unix_nano <= span.end_time_unix_nano
        return cls(
            name=span.name,
            kind=trace_pb2.Span.SpanKind.Name(span.kind).removeprefix("SPAN_KIND_"),
            trace=span.trace_id.hex(),
            id=span.span_id.hex(),
            parent=span.parent_span_id.hex(),
            links=[link.span_id.hex() for link in span.links],
            failed=span.status.code == trace_pb2.Status.STATUS_CODE_ERROR,
            attributes=attributes(span.attributes),
            resource=attributes(resource.attributes),
        )

    @property
    def node(self):
        return self.resource["service.instance.id"]

    @property
    def traceparent(self):
        return f"00-{self.trace}-{self.id}-01"


class Handler(http.server.BaseHTTPRequestHandler):
    protocol_version = "HTTP/1.1"

    def do_POST(self):
        body = self.rfile.read(int(self.headers["Content-Length"]))
        if self.server.status == 200:
            self.server.receive(self.path, self.headers, body)
        self.send_response(self.server.status)
        self.send_header("Content-Length", "0")
        self.end_headers()

    def log_message(self, *_):
        pass


class Receiver(http.server.ThreadingHTTPServer):
    """Keeps what it receives while `status` is 200. `tls` is an optional server context."""

    def __init__(self, tls=None):
        super().__init__(("127.0.0.1", 0), Handler)
        if tls:
            self.socket = tls.wrap_socket(self.socket, server_side=True)
        self.url = f"{'https' if tls else 'http'}://127.0.0.1:{self.server_port}"
        self.status = 200
        self.requests = []
        self.spans = []
        self.metrics = []
        threading.Thread(target=self.serve_forever, args=(0.05,), daemon=True).start()

    def __exit__(self, *_):
        self.shutdown()
        self.server_close()

    def receive(self, path, headers, body):
        assert headers["Content-Type"] == "application/x-protobuf"
        self.requests.append((path, headers, body))
        if path.endswith("/traces"):
            for group in ExportTraceServiceRequest.FromString(body).resource_spans:
                spans = [span for scope in group.scope_spans for span in scope.spans]
                self.spans.extend([Span.of(span, group.resource) for span in spans])
        else:
            self.metrics.extend(ExportMetricsServiceRequest.FromString(body).resource_metrics)

    def find(self, name, **fields):
        def matches(span):
            return span.name == name and all(getattr(span, k) == v for k, v in fields.items())

        return [span for span in self.spans if matches(span)]

    def span(self, name, **fields):
        """Waits for the only span with this name and these fields."""
        (span,) = wait_for(f"the span {name} {fields}", lambda: self.find(name, **fields))
        return span
