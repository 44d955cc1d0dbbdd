"""Client for the Sprawl pub/sub broker, with blocking and asyncio APIs."""

from . import _namespace
from ._aio import AsyncClient, AsyncConsumer, AsyncProducer
from ._client import Client
from ._codec import Receipt
from ._consumer import Consumer
from ._errors import (
    ApiError,
    ClosedError,
    CloseError,
    DecryptionError,
    KeyringError,
    NotStored,
    OutcomeUnknown,
    PublishError,
    SprawlError,
    TransportError,
)
from ._keyring import Keyring
from ._message import Message
from ._options import ConsumerOptions, ProducerOptions
from ._producer import Producer

__all__ = [
    "ApiError",
    "AsyncClient",
    "AsyncConsumer",
    "AsyncProducer",
    "Client",
    "CloseError",
    "ClosedError",
    "Consumer",
    "ConsumerOptions",
    "DecryptionError",
    "Keyring",
    "KeyringError",
    "Message",
    "NotStored",
    "OutcomeUnknown",
    "Producer",
    "ProducerOptions",
    "PublishError",
    "Receipt",
    "SprawlError",
    "TransportError",
]

_namespace.install()
