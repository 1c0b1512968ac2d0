"""Actors and a fixture for the tests of pykka's API."""

import threading
import traceback
from collections.abc import Iterator
from contextlib import contextmanager
from typing import Any

import pykka
import pytest

from tests.support.otp.actors import DEADLINE_S


@pytest.fixture(autouse=True)
def empty_registry() -> Iterator[None]:
    """Hide the actors of other tests, so that `stop_all` and `broadcast` do not reach them."""
    others = pykka.ActorRegistry.get_all()
    for ref in others:
        pykka.ActorRegistry.unregister(ref)
    yield
    for ref in others:
        if ref.is_alive():
            pykka.ActorRegistry.register(ref)


class RecordsHooks:
    """A mixin that appends each lifecycle hook to the list `events`."""

    events: list[Any]

    def on_start(self) -> None:
        self.events.append("on_start")

    def on_stop(self) -> None:
        self.events.append("on_stop")

    def on_failure(self, exception_type: Any, exception_value: Any, frames: Any) -> None:
        self.events.append(("on_failure", exception_type, traceback.extract_tb(frames)[-1].name))


class PlainActor(RecordsHooks, pykka.ThreadingActor):
    """A pykka actor that calls functions with itself, and records and echoes other messages."""

    def __init__(self, events: list[Any] | None = None, total: int = 0) -> None:
        super().__init__()
        self.events, self.total = [] if events is None else events, total

    def on_receive(self, message: Any) -> Any:
        if callable(message):
            return message(self)
        self.events.append(message)
        return message

    def add(self, amount: int) -> int:
        self.total += amount
        return self.total


def fail(_actor: Any) -> None:
    """Raise ValueError in the actor that receives this function."""
    raise ValueError("boom")


@contextmanager
def blocked(ref: pykka.ActorRef[Any]) -> Iterator[pykka.Future[Any]]:
    """Keep an actor in a handler during the block, and yield the future of that request."""
    entered, gate = threading.Event(), threading.Event()
    future = ref.ask(lambda _: (entered.set(), gate.wait(DEADLINE_S)), block=False)
    assert entered.wait(DEADLINE_S)
    try:
        yield future
    finally:
        gate.set()
