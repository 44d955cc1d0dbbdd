"""Runs handlers on threads or tasks, with one message of a key at a time."""

import asyncio
import contextlib
import contextvars
import functools
import inspect
import threading
import time
from collections.abc import Awaitable, Callable, Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import dataclass
from types import AsyncGeneratorType, CoroutineType, GeneratorType

from ._errors import ClosedError
from ._inbox import Inbox
from ._log import log
from ._message import ACK, RELEASE, Message, Settlement, error_text
from ._options import ConsumerOptions
from ._pacing import Retries

#: Coroutines let other tasks run at least once in this many messages.
CALLS_PER_YIELD = 256


class UnusableHandlerError(TypeError):
    """A handler that fails for every message, so `run` ends instead of using up their attempts."""


def check_callable(handler: object) -> None:
    if not callable(handler):
        raise UnusableHandlerError(f"the handler must be callable; got {type(handler).__name__}")


def check_has_run(result: object) -> None:
    """Rejects the result of a call that has not run the function's body."""
    if isinstance(result, CoroutineType):
        result.close()
        raise UnusableHandlerError("the handler returned a coroutine; await it in an AsyncConsumer")
    if isinstance(result, (GeneratorType, AsyncGeneratorType)):
        raise UnusableHandlerError("the handler must not be a generator")


@dataclass
class Run:
    """One call of `run`."""

    active: int = 0
    #: An exception such as `SystemExit`, which has ended a handler and must end the call too.
    interruption: BaseException | None = None


class Dispatcher:
    """State that the inbox's monitor guards."""

    def __init__(self, inbox: Inbox, options: ConsumerOptions) -> None:
        self._inbox = inbox
        self._concurrency = options.concurrency
        # A handler's error may quote a decrypted payload.
        self._sends_errors = options.keyring is None
        self._retries = Retries(options)
        self._busy_keys: set[tuple[str, bytes | None]] = set()

    def run(self, handler: Callable[[Message], object]) -> None:
        check_callable(handler)
        run = Run()
        changed = self._inbox.changed

        def handle(message: Message) -> None:
            with self._handling(run, message, threading.current_thread()):
                check_has_run(handler(message))

        def take() -> Message | None:
            with changed:
                while True:
                    pause = self._pause()
                    if (message := self._take(run, pause)) or self._inbox.is_stopped:
                        return message
                    changed.wait(pause)

        if self._concurrency == 1:
            for message in iter(take, None):
                handle(message)
            return
        pool = ThreadPoolExecutor(self._concurrency, "sprawl-handler")
        try:
            for message in iter(take, None):
                pool.submit(contextvars.copy_context().run, handle, message)
            with changed:
                changed.wait_for(functools.partial(self._has_ended, run))
        finally:
            pool.shutdown(wait=False)

    async def run_async(self, handler: Callable[[Message], Awaitable[object]]) -> None:
        check_callable(handler)
        run = Run()
        count = 0
        tasks: set[asyncio.Task[None]] = set()

        async def handle(message: Message) -> None:
            with self._handling(run, message, asyncio.current_task()):
                if not inspect.isawaitable(result := handler(message)):
                    raise UnusableHandlerError("the handler of an AsyncConsumer must be async")
                check_has_run(await result)

        try:
            while message := await self._take_async(run):
                if self._concurrency == 1:
                    await handle(message)
                else:
                    tasks.add(task := asyncio.create_task(handle(message)))
                    task.add_done_callback(tasks.discard)
                if (count := count + 1) % CALLS_PER_YIELD == 0:
                    await asyncio.sleep(0)
            await self._inbox.changed.until(functools.partial(self._has_ended, run))
        finally:
            # A task that is cancelled before it starts would never return its message.
            for task in tasks:
                asyncio.get_running_loop().call_soon(task.cancel)
            await asyncio.gather(*tasks, return_exceptions=True)

    async def _take_async(self, run: Run) -> Message | None:
        message = None
        pause = None

        def poll() -> bool:
            nonlocal message, pause
            previous, pause = pause, self._pause()
            message = self._take(run, pause)
            # A pause that has just begun needs a timer.
            return bool(message or self._inbox.is_stopped or (pause and not previous))

        while True:
            await self._inbox.changed.until(poll, pause)
            if message or self._inbox.is_stopped:
                return message

    def _pause(self) -> float | None:
        return max(0, self._retries.resume_at - time.monotonic()) or None

    def _has_ended(self, run: Run) -> bool:
        return not run.active or self._inbox.is_closed

    def _take(self, run: Run, pause: float | None) -> Message | None:
        if run.interruption:
            raise run.interruption
        if pause or run.active >= self._concurrency:
            return None
        self._inbox.is_adaptive = True
        if message := self._inbox.take(lambda m: (m.topic, m.key_bytes) not in self._busy_keys):
            run.active += 1
            self._inbox.handlers[message] = None
            if message.key_bytes is not None:
                self._busy_keys.add((message.topic, message.key_bytes))
        return message

    @contextlib.contextmanager
    def _handling(self, run: Run, message: Message, owner: object) -> Iterator[None]:
        """Settles the message according to the outcome of the block."""
        settlement = None
        failure = None
        try:
            with self._inbox.changed:
                self._inbox.handlers[message] = owner
            yield
            settlement = ACK
        except UnusableHandlerError as error:
            settlement = RELEASE
            run.interruption = error
        except Exception as error:  # noqa: BLE001 - a failed handler affects only its message.
            failure = error_text(error) if self._sends_errors else None
            log.exception("the handler failed for %r, attempt %d", message, message.attempt)
        except BaseException as error:
            if isinstance(error, KeyboardInterrupt | asyncio.CancelledError):
                settlement = RELEASE
            run.interruption = error
            raise
        finally:
            if not self._inbox.is_inherited:
                self._finish(run, message, settlement, failure)

    def _finish(
        self, run: Run, message: Message, settlement: Settlement | None, failure: str | None
    ) -> None:
        inbox = self._inbox
        changed = self._inbox.changed
        with changed:
            delay = None
            if settlement is ACK:
                self._retries.on_success()
            elif not settlement and not inbox.has_backoff:
                delay = self._retries.on_failure(message.attempt, time.monotonic())
            # A nack drops the key's revoked messages, so it comes before the key is free.
            with contextlib.suppress(ClosedError):
                message._settle(message, settlement or Settlement("nack", delay, error=failure))
            self._busy_keys.discard((message.topic, message.key_bytes))
            inbox.handlers.pop(message, None)
            inbox.seal_if_drained()
            run.active -= 1
            changed.notify_all()
