"""Runs one function in the middle of another, at each of its lines in turn."""

import itertools
import sys
import threading
from concurrent import futures
from pathlib import Path

from mock_node import WAIT_SECONDS

import sprawl

#: A function that takes longer is assumed to wait for the other one.
BLOCKED_SECONDS = 0.01
TRACED_FOLDERS = tuple(str(Path(package.__file__).parent) for package in (sprawl, futures))


class Race:
    """Pauses `first` before one of its lines, and runs `second` on another thread meanwhile."""

    def __init__(self, line):
        self._lines_left = line
        self._pause = threading.Event()
        self._resume = threading.Event()
        self.was_paused = False

    def __call__(self, first, second):
        """Returns the results of both functions."""

        def trace_first():
            sys.settrace(self._trace)
            try:
                return first()
            finally:
                sys.settrace(None)

        first_result = start(trace_first)
        first_result.add_done_callback(lambda _: self._pause.set())
        self._pause.wait(BLOCKED_SECONDS)
        second_result = start(second)
        futures.wait([second_result], BLOCKED_SECONDS)
        self._resume.set()
        return [first_result.result(WAIT_SECONDS / 2), second_result.result(WAIT_SECONDS / 2)]

    def _trace(self, frame, event, _):
        if not frame.f_code.co_filename.startswith(TRACED_FOLDERS):
            return None
        if event == "line":
            self._lines_left -= 1
            if self._lines_left == 0:
                self.was_paused = True
                self._pause.set()
                self._resume.wait()
        return self._trace


def interleavings():
    """Yields a `Race` for each line that its first function executes."""
    for line in itertools.count(1):
        race = Race(line)
        yield race
        if not race.was_paused:
            return


def start(function):
    """Calls a function on a thread that cannot keep the tests from ending."""
    result = futures.Future()

    def run():
        try:
            value = function()
        except Exception as error:  # noqa: BLE001 - the test's thread raises it.
            result.set_exception(error)
        else:
            result.set_result(value)

    threading.Thread(target=run, daemon=True).start()
    return result
