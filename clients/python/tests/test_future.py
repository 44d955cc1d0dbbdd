"""The receipt's future behaves like a standard one."""

import asyncio
import gc
import os
import threading
import weakref
from concurrent import futures
from functools import partial

import pytest
from interleave import interleavings
from mock_node import WAIT_SECONDS, wait_for

from sprawl import NotStored, Receipt
from sprawl._future import ReceiptFuture

RECEIPT = Receipt("a", 0, 0, False)
OUTCOMES = [RECEIPT, NotStored("no")]


def new_future():
    return ReceiptFuture(os.getpid())


def outcome_of(future, timeout):
    error = future.exception(timeout)
    assert error is None or isinstance(error, NotStored)
    return error or future.result(0)


def test_attributes_match_a_standard_future():
    future = new_future()
    assert future._condition
    standard = vars(futures.Future())
    del standard["_condition"]
    assert {name: getattr(future, name) for name in standard} == standard


@pytest.mark.parametrize("outcome", OUTCOMES)
def test_future_that_nobody_waited_for_is_finished(outcome):
    future = new_future()
    assert not future.done()
    future.resolve(outcome)
    assert "state=finished" in repr(future)
    assert (future.done(), future.running(), future.cancelled()) == (True, False, False)
    assert outcome_of(future, 0) is outcome
    with pytest.raises(futures.InvalidStateError):
        future.set_result(RECEIPT)


@pytest.mark.parametrize("outcome", OUTCOMES)
def test_callbacks_run_in_order_and_their_errors_are_logged(outcome, caplog):
    calls = []

    def fail(_):
        calls.append("fail")
        raise ValueError

    def add_another(future):
        future.add_done_callback(lambda _: calls.append("inner"))

    future = new_future()
    for callback in (fail, add_another, calls.append, calls.append):
        future.add_done_callback(callback)
    future.resolve(outcome)
    future.add_done_callback(fail)
    assert calls == ["fail", "inner", future, future, "fail"]
    assert [record.name for record in caplog.records] == ["concurrent.futures"] * 2


def test_raised_failure_leaves_no_reference_cycle():
    future = new_future()
    future.resolve(NotStored("no"))
    reference = weakref.ref(future)
    gc.disable()
    try:
        try:
            future.result()
        except NotStored:
            del future
        assert reference() is None
    finally:
        gc.enable()


@pytest.mark.parametrize("order", [1, -1])
def test_callback_that_races_with_the_outcome_runs_once(order):
    for race in interleavings():
        future = new_future()
        calls = []
        future.add_done_callback(calls.append)
        steps = [partial(future.add_done_callback, calls.append), partial(future.resolve, RECEIPT)]
        race(*steps[::order])
        assert calls == [future, future]


def wait_directly(future):
    return outcome_of(future, WAIT_SECONDS)


def wait_for_all(future):
    (done,) = futures.wait([future], WAIT_SECONDS).done
    return outcome_of(done, 0)


def wait_as_completed(future):
    (done,) = futures.as_completed([future], WAIT_SECONDS)
    return outcome_of(done, 0)


@pytest.mark.parametrize("order", [1, -1])
@pytest.mark.parametrize("outcome", OUTCOMES)
@pytest.mark.parametrize("wait", [wait_directly, wait_for_all, wait_as_completed])
def test_waiter_that_races_with_the_outcome_wakes(wait, outcome, order):
    for race in interleavings():
        future = new_future()
        steps = [partial(wait, future), partial(future.resolve, outcome)]
        assert race(*steps[::order])[::order] == [outcome, None]


def test_racing_waiters_share_one_lock():
    for race in interleavings():
        get_lock = partial(getattr, new_future(), "_condition")
        first, second = race(get_lock, get_lock)
        assert first is second


def test_every_waiting_thread_wakes_after_a_wait_that_timed_out():
    future = new_future()
    with pytest.raises(futures.TimeoutError):
        future.result(0.01)
    with futures.ThreadPoolExecutor(3) as threads:
        waits = [threads.submit(future.result, WAIT_SECONDS) for _ in range(3)]
        wait_for(lambda: all(wait.running() for wait in waits))
        future.resolve(RECEIPT)
        assert [wait.result(WAIT_SECONDS / 2) for wait in waits] == [RECEIPT] * 3


def test_wait_and_as_completed_accept_it():
    stored = new_future()
    failed = new_future()
    threading.Timer(0.01, failed.resolve, [NotStored("no")]).start()
    done = futures.wait([stored, failed], WAIT_SECONDS, futures.FIRST_EXCEPTION)
    assert done == ({failed}, {stored})
    threading.Timer(0.01, stored.resolve, [RECEIPT]).start()
    assert set(futures.as_completed([stored, failed], WAIT_SECONDS)) == {stored, failed}


def test_asyncio_can_wrap_it():
    async def main():
        future = new_future()
        wrapped = asyncio.wrap_future(future)
        await asyncio.to_thread(future.resolve, RECEIPT)
        return await wrapped

    assert asyncio.run(main()) == RECEIPT
