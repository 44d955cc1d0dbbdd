"""The failed messages that `flush` and `close` have yet to report."""

from __future__ import annotations

import threading

from ._errors import PublishError
from ._fork import ProcessLocal

#: The most producers whose failures a client keeps. One is enough to make its `close` raise.
PRODUCERS_MAX = 64


class ClientFailures(ProcessLocal):
    """Keeps failures for the client's `close`, even those of producers that were dropped."""

    def _reset(self) -> None:
        self._lock = threading.Lock()
        self._unreported: list[FirstFailure] = []

    def add(self, failure: FirstFailure) -> None:
        self._enter_process()
        with self._lock:
            self._unreported = [one for one in self._unreported if one.is_unreported()]
            if failure not in self._unreported and len(self._unreported) < PRODUCERS_MAX:
                self._unreported.append(failure)

    def take(self) -> list[PublishError]:
        self._enter_process()
        with self._lock:
            unreported = self._unreported
            self._unreported = []
        return [error for one in unreported if (error := one.take())]


class FirstFailure:
    """A producer's first failure since its last `flush`."""

    def __init__(self, client: ClientFailures) -> None:
        self._client = client
        self._lock = threading.Lock()
        self._error: PublishError | None = None

    def record(self, error: PublishError) -> None:
        with self._lock:
            if self._error:
                return
            self._error = error
        self._client.add(self)

    def is_unreported(self) -> bool:
        return self._error is not None

    def take(self) -> PublishError | None:
        with self._lock:
            error = self._error
            self._error = None
        return error
