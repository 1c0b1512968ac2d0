"""Which queued programs run and in what order, including after loss of the helper process or leadership."""

from flurm.config import Config
from flurm.controller.scripts.runner import (
    MAX_RUNNING_PER_KIND,
    RETRY_DELAY_S,
    ProgramResult,
    ProgramRunner,
    ScriptdExited,
)
from flurm.core.commands import ProgramDone
from flurm.core.records.cluster import Cluster
from flurm.core.scripts.prolog_epilog import EPILOG, MAIL, TRIGGER, queue_program, remove_program


class FakeScriptProcess:
    """A fake helper process that records the requests it receives."""

    instances: list[FakeScriptProcess] = []

    def __init__(self, number, on_event):
        self.started, self.ended, self.closed = [], [], False
        FakeScriptProcess.instances.append(self)

    def begin(self, request):
        self.started.append((request["run"], request["argv"][0]))

    def end(self, run_id):
        self.ended.append(run_id)

    def close(self):
        self.closed = True


def make_runner():
    FakeScriptProcess.instances = []
    return ProgramRunner(Config, lambda event: None, FakeScriptProcess, {}.__getitem__)


def cluster_with_runs(count, kind=MAIL, cluster=None, paths=("/bin/tell",)):
    cluster = cluster or Cluster()
    for _ in range(count):
        cluster = queue_program(cluster, kind, paths, 1000)
    return cluster


def started_run_ids():
    return [run for run, _ in FakeScriptProcess.instances[-1].started]


def test_no_helper_process_starts_without_programs():
    make_runner().reconcile(Cluster())
    assert FakeScriptProcess.instances == []


def test_program_starts_once_and_result_is_resent_until_committed():
    runner, cluster = make_runner(), cluster_with_runs(2)
    runner.reconcile(cluster)
    runner.reconcile(cluster)
    assert started_run_ids() == [1, 2]
    done = ProgramDone(now_s=50, id=1, status=256)
    assert runner.on_result(ProgramResult(1, 256), cluster, 50.0) == done
    assert runner.due_retries(50.0 + RETRY_DELAY_S) == [done]
    runner.reconcile(remove_program(cluster, 1))
    assert runner.due_retries(50.0 + 9 * RETRY_DELAY_S) == []
    assert started_run_ids() == [1, 2]


def test_program_removed_from_table_is_killed():
    runner, cluster = make_runner(), cluster_with_runs(2)
    runner.reconcile(cluster)
    runner.reconcile(remove_program(cluster, 1))
    assert FakeScriptProcess.instances[0].ended == [1]
    assert runner.on_result(ProgramResult(1), remove_program(cluster, 1), 50.0) is None


def test_concurrency_limit_applies_per_program_kind():
    runner, cluster = make_runner(), cluster_with_runs(MAX_RUNNING_PER_KIND + 2)
    cluster = cluster_with_runs(1, EPILOG, cluster)
    runner.reconcile(cluster)
    assert started_run_ids() == [*range(1, MAX_RUNNING_PER_KIND + 1), MAX_RUNNING_PER_KIND + 3]
    runner.on_result(ProgramResult(7), cluster, 50.0)
    assert started_run_ids()[-1] == MAX_RUNNING_PER_KIND + 1


def test_programs_of_one_run_execute_in_order_until_one_fails():
    runner, cluster = make_runner(), cluster_with_runs(1, EPILOG, paths=("/a", "/b", "/c"))
    runner.reconcile(cluster)
    assert runner.on_result(ProgramResult(1), cluster, 50.0) is None
    assert runner.on_result(ProgramResult(1, 256), cluster, 51.0) == ProgramDone(now_s=51, id=1, status=256)
    assert FakeScriptProcess.instances[0].started == [(1, "/a"), (1, "/b")]


def test_unfinished_programs_restart_when_helper_process_dies():
    runner, cluster = make_runner(), cluster_with_runs(2)
    runner.reconcile(cluster)
    runner.on_result(ProgramResult(1), cluster, 50.0)
    runner.on_scriptd_exit(ScriptdExited(1))
    runner.reconcile(cluster)
    assert (len(FakeScriptProcess.instances), started_run_ids()) == (2, [2])


def test_programs_wait_while_helper_process_cannot_start():
    runner, cluster = make_runner(), cluster_with_runs(1)
    runner._make_scriptd = fail_to_start
    runner.reconcile(cluster)
    runner._make_scriptd = FakeScriptProcess
    runner.reconcile(cluster)
    assert started_run_ids() == [1]


def fail_to_start(number, on_event):
    raise BlockingIOError(11, "no more processes")


def test_programs_are_killed_on_losing_leadership_and_restarted_on_regaining_it():
    runner, cluster = make_runner(), cluster_with_runs(2)
    runner.reconcile(cluster)
    runner.stop()
    assert FakeScriptProcess.instances[0].closed
    runner.on_scriptd_exit(ScriptdExited(1))
    runner.reconcile(remove_program(cluster, 1))
    assert (len(FakeScriptProcess.instances), started_run_ids()) == (2, [2])


def test_only_site_program_that_cannot_start_counts_as_unrunnable():
    runner, error = make_runner(), "cannot run /bin/tell: Permission denied"
    runner.reconcile(cluster_with_runs(1, TRIGGER, cluster_with_runs(1, EPILOG)))
    assert runner.is_unrunnable(ProgramResult(1, error=error))
    assert not runner.is_unrunnable(ProgramResult(1, 256))
    assert not runner.is_unrunnable(ProgramResult(2, error=error))


def test_one_users_trigger_programs_do_not_delay_those_of_another():
    runner, cluster = make_runner(), cluster_with_runs(MAX_RUNNING_PER_KIND + 1, TRIGGER)
    runner.reconcile(queue_program(cluster, TRIGGER, ("/bin/tell",), 1000, user_id=1))
    assert started_run_ids() == [*range(1, MAX_RUNNING_PER_KIND + 1), MAX_RUNNING_PER_KIND + 2]
