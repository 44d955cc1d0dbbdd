"""The SDK's logger, and its reports of outages."""

import logging
import time

from ._errors import RequestError

OUTAGE_REPORT_SECONDS = 30

log = logging.getLogger("sprawl")


class OutageLog:
    """Logs the start and end of an outage, and a reminder while it lasts."""

    def __init__(self, activity: str) -> None:
        self._activity = activity
        self._next_report = 0.0
        self._is_reported = False

    def failed(self, error: RequestError) -> None:
        if error.status != 429 and (now := time.monotonic()) >= self._next_report:
            self._next_report = now + OUTAGE_REPORT_SECONDS
            self._is_reported = True
            log.warning("the broker is unavailable for %s; retrying: %s", self._activity, error)

    def succeeded(self) -> None:
        if self._is_reported:
            self._is_reported = False
            log.warning("the broker is available again for %s", self._activity)
