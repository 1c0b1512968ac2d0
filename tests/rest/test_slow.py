"""Users whose requests wait for the directory or for the controller keep nobody else from reading."""

import pwd
import threading
from concurrent.futures import ThreadPoolExecutor

from flurm.bridge import users
from flurm.web.asking import AT_ONCE, Asker
from flurm.web.rest import THREADS
from protocol.constants import MessageType
from tests.application.controllers import until
from tests.rest.served import OTHER, SLURM, USER


def others_read_beside(served, waiting, go_on, *requests):
    with ThreadPoolExecutor(len(requests) + 1) as threads:
        try:
            begun = [threads.submit(each) for each in requests]
            until(lambda: len(waiting) == len(requests))
            assert threads.submit(served.door().ask, "GET", f"{SLURM}/nodes").result(5).status == 200
        finally:
            go_on.set()
    assert all(each.result() for each in begun)


def test_a_name_that_is_slow_to_look_up_holds_up_no_other(served, monkeypatch):
    waiting, go_on, look_up = [], threading.Event(), pwd.getpwnam

    def slowly(name):
        if name == USER:
            waiting.append(name)
            go_on.wait(30)
        return look_up(name)

    monkeypatch.setattr(pwd, "getpwnam", slowly)
    users.forget()
    others_read_beside(served, waiting, go_on, *[lambda: served.door(USER).ask("GET", f"{SLURM}/nodes")] * THREADS)


def test_submissions_that_wait_hold_up_no_listing(served, monkeypatch):
    waiting, go_on, ask = [], threading.Event(), Asker.ask

    def slowly(asker, msg_type, *rest, **how):
        if msg_type == MessageType.REQUEST_SUBMIT_BATCH_JOB:
            waiting.append(asker)
            go_on.wait(30)
        return ask(asker, msg_type, *rest, **how)

    monkeypatch.setattr(Asker, "ask", slowly)
    others_read_beside(served, waiting, go_on, *[lambda: served.submit(USER), lambda: served.submit(OTHER)] * AT_ONCE)
