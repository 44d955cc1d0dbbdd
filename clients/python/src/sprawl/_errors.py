"""Exception types."""

RETRIABLE_STATUSES = frozenset({408, 429, 502, 503, 504})


class SprawlError(Exception):
    """Base class. `status` and `type` are those of the problem document, if there was one."""

    def __init__(self, detail: str, status: int | None = None, type: str | None = None) -> None:
        super().__init__(detail if status is None else f"{detail} (status {status})")
        self.detail = detail
        self.status = status
        self.type = type


class RequestError(SprawlError):
    """Failure of one request, with the facts that a retry needs."""

    is_retriable = False
    #: True if the request may have taken effect.
    is_ambiguous = False
    #: Minimum number of seconds before a retry.
    retry_after = 0.0


class ApiError(RequestError):
    """Error response from a node."""


class TransportError(RequestError):
    """Failure to connect, or to receive a valid response."""


class CloseError(TransportError):
    """`close` gave up on unfinished work. The object is closed nevertheless."""

    #: Messages that failed at the deadline. Their futures tell whether they may be stored.
    unsent = 0
    #: Received messages whose handler or settlement did not finish. They may be delivered again.
    unsettled = 0


class PublishError(SprawlError):
    """Failure to publish the message with the id `id`."""

    id = ""


class NotStored(PublishError):
    """The message is not stored, and will not be."""


class OutcomeUnknown(PublishError):
    """The message may be stored. Send it again with the same `id` to find out."""


class DecryptionError(SprawlError):
    """The payload is altered, is not an envelope, or has an unknown key id or version."""


class KeyringError(SprawlError, ValueError):
    """The keyring is invalid."""


class ClosedError(SprawlError):
    """The client, producer or consumer is closed, or belongs to the parent of a fork."""


def api_error(
    status: int, type: str | None, detail: str, is_ambiguous: bool, retry_after: float
) -> ApiError:
    error = ApiError(detail, status, type)
    error.is_retriable = status in RETRIABLE_STATUSES
    error.is_ambiguous = is_ambiguous
    error.retry_after = retry_after
    return error


def close_error(*, unsent: int = 0, unsettled: int = 0) -> CloseError:
    error = CloseError(f"closed with {unsent} messages unconfirmed and {unsettled} not settled")
    error.unsent = unsent
    error.unsettled = unsettled
    return error


def transport_error(detail: str, *, is_ambiguous: bool) -> TransportError:
    error = TransportError(detail)
    error.is_retriable = True
    error.is_ambiguous = is_ambiguous
    return error
