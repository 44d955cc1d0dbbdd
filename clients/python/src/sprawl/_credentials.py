"""The bearer token of a client: fixed, or from a callback."""

import math
import re
import threading
import time
from collections.abc import Callable

from ._errors import transport_error
from ._fork import ProcessLocal

TOKEN_CACHE_SECONDS = 60


class Credentials(ProcessLocal):
    def __init__(self, token: str | None, provider: Callable[[], str] | None) -> None:
        if token is not None and provider:
            raise ValueError("token and token_provider exclude each other")
        self._token = None if token is None else _validate(token)
        self._provider = provider
        self._expires_at = -math.inf

    def _reset(self) -> None:
        self._lock = threading.Lock()

    def token(self, rejected: str | None = None) -> str | None:
        """Returns the token. Asks the provider if the cached one is old, or is `rejected`."""
        if not self._provider:
            return self._token
        self._enter_process()
        with self._lock:
            if self._token == rejected or time.monotonic() >= self._expires_at:
                try:
                    self._token = _validate(self._provider())
                except Exception as cause:
                    detail = f"the token provider failed: {cause}"
                    raise transport_error(detail, is_ambiguous=False) from cause
                self._expires_at = time.monotonic() + TOKEN_CACHE_SECONDS
            return self._token


def _validate(token: str) -> str:
    if not isinstance(token, str) or not re.fullmatch(r"[ -~]+", token.strip()):
        raise ValueError("the token must be one non-empty line of printable ASCII")
    return token.strip()
