"""Requests that create, join, change and move subscriptions and groups."""

import os
from collections.abc import Mapping, Sequence
from dataclasses import dataclass
from datetime import datetime
from typing import Any

from ._errors import ApiError
from ._log import log
from ._options import ConsumerOptions, duration
from ._transport import Transport, segment

Json = dict[str, Any]
Position = str | int | datetime

#: Leases and the session are renewed this many times within their duration.
RENEWALS_PER_PERIOD = 3
DELIVERY_SETTINGS = ("ack_wait", "max_deliver", "backoff", "filter", "expires")


@dataclass(eq=False)
class Session:
    """A subscription, or one membership of a group."""

    path: str
    timeout: float | None
    ack_wait: float = 0
    has_backoff: bool = False

    @property
    def renewal_interval(self) -> float:
        return min(self.ack_wait, self.timeout or self.ack_wait) / RENEWALS_PER_PERIOD

    def adopt(self, settings: Json) -> None:
        self.ack_wait = settings["ack_wait"]
        self.has_backoff = bool(settings.get("backoff"))


def subscribe_request(
    topics: Sequence[str], name: str, is_group: bool, options: ConsumerOptions
) -> Json:
    request = {**options.settings, "topics": list(topics), "group" if is_group else "id": name}
    if is_group and "id" not in request:
        # If the response to a join is lost, the retry replaces the member that it created.
        request.setdefault("instance_id", f"python-{os.urandom(12).hex()}")
    if options.start is not None:
        request["from"] = options.start
    if options.ack_wait is not None:
        request["ack_wait"] = duration(options.ack_wait)
    if options.session_timeout is not None:
        request["session_timeout"] = duration(options.session_timeout)
    return request


def subscribe(transport: Transport, request: Json) -> Session:
    joined = transport.call("POST", "/subscribe", request)
    session = Session(_path(joined["id"]), joined.get("session_timeout"))
    # An existing subscription keeps its own settings.
    session.adopt(transport.call("GET", session.path))
    if ignored := joined.get("ignored"):
        log.warning(
            "group %r has other settings, and ignored %s; set update_existing to change them",
            request["group"],
            ", ".join(ignored),
        )
    return session


def update(transport: Transport, name: str, settings: Mapping[str, object]) -> Json:
    return dict(transport.call("PATCH", _path(name), settings))


def update_if_present(transport: Transport, name: str, request: Json) -> None:
    if settings := {key: request[key] for key in DELIVERY_SETTINGS if key in request}:
        try:
            update(transport, name, settings)
        except ApiError as error:
            if error.status != 404:
                raise


def seek(
    transport: Transport, name: str, to: Position, topic: str | None, partition: int | None
) -> list[Json]:
    if isinstance(to, datetime):
        to = to.astimezone().isoformat()
    fields = {"to": to, "topic": topic, "partition": partition}
    body = {key: value for key, value in fields.items() if value is not None}
    return list(transport.call("POST", f"{_path(name)}/seek", body)["offsets"])


def _path(name: str) -> str:
    return f"/subscriptions/{segment(name)}"
