"""What counts against a node that does not answer."""

from actors.net.silences import Silence, Silences


def test_a_heartbeat_counts_once_however_many_questions_go_unanswered():
    silences = Silences()
    assert silences.unanswered("n1") == Silence(questions=1, heartbeats=0)
    silences.beat(["n1"])
    silences.unanswered("n1")
    assert silences.unanswered("n1") == Silence(questions=3, heartbeats=1)


def test_an_answer_ends_a_silence_and_settles_the_heartbeat():
    silences = Silences()
    silences.beat(["n1"])
    silences.unanswered("n1").marked = True
    silences.beat(["n1"])
    assert [silences.heard("n1"), silences.heard("n1")] == [True, False]
    assert silences.unanswered("n1") == Silence(questions=1, heartbeats=0)


def test_nothing_counts_against_a_node_that_powers_up():
    silences = Silences()
    silences.unanswered("n1")
    silences.excuse("n1")
    assert not silences.heard("n1")


def test_a_heartbeat_forgets_nodes_that_are_gone():
    silences = Silences()
    for name in ("n1", "gone"):
        silences.unanswered(name)
    silences.beat(["n1"])
    assert list(silences.by_node) == ["n1"]
