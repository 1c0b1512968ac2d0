"""A sibling whose job_submit script is slow gets all letters, and none is confirmed that was not heard."""

import contextlib
from types import SimpleNamespace

import pytest

from actors.failures import Failures
from actors.federation import line, visit
from actors.federation.manager import NotCommitted
from flurm.bridge.federation.contacts import Contact
from flurm.config import Config
from flurm.core.federation import post
from flurm.net.rpc import Unreachable
from flurm.otp import Overloaded
from protocol import messages as wire
from tests.federation.league import League


def alone(kind, **env):
    """A process of this kind without a tree."""
    system = SimpleNamespace(env=SimpleNamespace(config=Config(), failures=Failures(lambda: 0.0), **env))
    return type("Alone", (kind,), {"system": system})()


@pytest.fixture
def league():
    made = League()
    made.talk()
    return made


def test_letters_get_through_where_all_of_them_take_longer_than_an_answer_may(league, monkeypatch):
    a, b = league.a, league.b
    for _ in range(30):
        a.submit()
    clock, contacts = SimpleNamespace(now_s=0.0), {b.number: Contact()}

    def ask(_number, letters):
        clock.now_s += min(len(letters.list), 10)
        if len(letters.list) > 10:
            raise Unreachable("timed out")
        return wire.BufList([])

    process, state = alone(line.Line, published=SimpleNamespace(contacts=contacts)), line.State(b.number, "b")
    process.monotonic_s = process.now_s = lambda: clock.now_s
    process._context = lambda _: a.context(league.version)
    monkeypatch.setattr(line, "confirm", lambda _: None)
    monkeypatch.setattr(line, "commit", lambda _, command: a.do(command))
    assert len(post.waiting(a.cluster, b.number, 100)) == 30
    for _ in range(20):
        with contextlib.suppress(Unreachable):
            process._deliver(SimpleNamespace(ask=ask, version=league.version), state)
    assert not post.waiting(a.cluster, b.number)


def test_a_job_for_which_the_script_has_no_time_is_not_confirmed(league):
    a, b = league.a, league.b
    a.submit()
    letters = wire.BufList([packed for _, _, packed in league.write(a, b).items])

    def look(*_):
        raise Overloaded("job submit plugins", 24)

    b.config = Config(job_submit_plugins=("lua",))
    service = SimpleNamespace(context=lambda *_: b.context(league.version), hooks=SimpleNamespace(look=look))
    process = alone(visit.Visit, service=service)
    visitor = SimpleNamespace(server=SimpleNamespace(version=league.version), identity=None, peer=None)
    for _ in range(2):
        with pytest.raises(NotCommitted):
            list(process._in_parts(letters, visitor))
