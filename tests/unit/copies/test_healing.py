"""When a node checks whether the copies that it holds have a second one."""

from types import SimpleNamespace

from flurm.node.copies import healing, service
from flurm.trees.messages import Commit, Open
from protocol.job_copies import Holder


def test_copy_from_a_node_that_joined_and_left_between_two_rounds_is_checked_once(tmp_path, monkeypatch):
    settings, checks = SimpleNamespace(spool_dir=tmp_path, node_name="n1"), []
    healer = healing.Healer(SimpleNamespace(env=SimpleNamespace(settings=settings, controllers=None)))
    monkeypatch.setattr(healing.peers, "find_holders", lambda *_: [Holder("n3", "n3", 6818, True, 1)])
    monkeypatch.setattr(healer, "_check_held", lambda *_: checks.append(1) or True)

    def count_checks_after_copy(job, origin):
        copy, labels = service.open_store(settings).copy(f"job-{job}-abcdef.0"), {"node": origin}
        copy(Open("alice", 0, labels))
        copy(Commit([], 0, labels))
        checks.clear()
        healer.run_round()
        healer.run_round()
        return len(checks)

    healer.run_round()
    assert [count_checks_after_copy(job, origin) for job, origin in enumerate(["n3", "n2", "n2"])] == [0, 1, 1]
