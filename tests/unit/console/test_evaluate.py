"""Console input is evaluated in a background thread, with a timeout."""

import threading

from flurm.console.evaluate import MAX_ABANDONED_THREADS, MAX_SESSIONS, THREAD_PURPOSE, Evaluator


class SampleObject:
    """An object with a method, for completion tests."""

    def method(self) -> int:
        return 1


def make_evaluator() -> Evaluator:
    return Evaluator(lambda: {"answer": 42, "part": SampleObject(), "gate": GATE})


GATE = threading.Event()


def test_outcome_holds_value_error_and_printed_output():
    console = make_evaluator()
    outcome = console.evaluate("print('hello', 1)\nanswer")
    assert (outcome.value, outcome.printed, outcome.error) == (42, "hello 1\n", None)
    assert console.evaluate("1 / 0").error == "division by zero"
    assert console.evaluate("anser").error == "there is no name 'anser'; did you mean 'answer'?"
    assert console.evaluate("answer.rael").error == "there is no attribute 'rael'; did you mean 'real'?"
    assert console.evaluate("{}[7]").error == "7 was not found"
    assert console.evaluate("next(iter(()))").error == "stop iteration"
    assert "syntax error" in (console.evaluate("1 +").error or "")
    assert console.evaluate("raise SystemExit(3)").error == "exited with status 3"


def test_a_session_keeps_its_variables_and_the_last_value():
    console = make_evaluator()
    console.evaluate("x = answer + 1", "mine")
    assert console.evaluate("x", "mine").value == 43
    assert console.evaluate("_ + 1", "mine").value == 44
    assert "there is no name 'x'" in (console.evaluate("x", "another").error or "")
    assert "there is no name 'x'" in (console.evaluate("x").error or "")


def test_endless_expression_is_stopped():
    console = make_evaluator()
    outcome = console.evaluate("print('begun')\nwhile True: pass", timeout_s=0.2)
    assert outcome.error == "no result in 0.2 s; it was stopped"
    assert outcome.printed == "begun\n"
    assert not [thread for thread in threading.enumerate() if thread.name.endswith(THREAD_PURPOSE)]
    outcome = console.evaluate("while True:\n  try:\n    answer\n  except Exception: pass", timeout_s=0.2)
    assert "it was stopped" in (outcome.error or "")


def test_expressions_that_cannot_be_stopped_do_not_pile_up():
    console = make_evaluator()
    GATE.clear()
    for _ in range(MAX_ABANDONED_THREADS):
        assert "still runs" in (console.evaluate("gate.wait(60)", timeout_s=0.1).error or "")
    assert "cannot evaluate more input" in (console.evaluate("answer").error or "")
    GATE.set()
    for thread in threading.enumerate():
        if thread.name.endswith(THREAD_PURPOSE):
            thread.join(5)
    assert console.evaluate("answer").value == 42


def test_session_count_is_bounded():
    console = make_evaluator()
    console.evaluate("x = 1", "first")
    for number in range(MAX_SESSIONS):
        console.evaluate("x = 2", str(number))
    assert "there is no name 'x'" in (console.evaluate("x", "first").error or "")


def test_names_are_completed_without_calling_anything():
    console = make_evaluator()
    assert console.complete("ans") == ["answer"]
    assert console.complete("print(part.me") == ["part.method"]
    assert console.complete("nothing.at") == []
