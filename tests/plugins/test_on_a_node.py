"""Batch scripts with the tests' own plugin, on a launcher: what reaches them, and plugins that misbehave."""

import os
import shutil
import signal
import subprocess

import pytest

from flurm.config import ConfigError
from flurm.node import spool
from flurm.node.error_numbers import ESLURMD_EXECVE_FAILED
from flurm.node.loop import with_input
from flurm.node.plan import StepPrograms
from flurm.node.spank import library
from flurm.node.spank.around import Broken, Resident, run_hook
from flurm.node.spank.stack import Stack, Voice
from flurm.node.spec import StepEnded, StepFailedToStart, StepKey
from tests.node.node import USER, Node, batch, make_workplace, wait_until
from tests.plugins.site import build
from tests.thorough import thorough_only

as_root = pytest.mark.skipif(os.geteuid() != 0, reason="changing the root folder needs root")


@pytest.fixture(scope="module")
def node():
    made = Node(make_workplace())
    yield made
    made.close()


@pytest.fixture
def notes(node):
    (path := node.place / "notes").write_text("")
    path.chmod(0o666)
    return path


@pytest.fixture
def stack_of(probe, notes):
    def made(*arguments, path=probe, required=True):
        line = {"path": str(path), "required": required, "arguments": [str(notes), *arguments], "place": "f:1"}
        return {"plugins": [line], "slurm_conf": "", "level": library.ERROR, "items": {}, "options": {}}

    return made


def launch(node, stack, script, *variables, unkillable_s=60.0, jobs=iter(range(1, 1000))):  # noqa: B008
    job_id = next(jobs)
    spec = batch(job_id, script, node.work, spank=stack, environment=("PATH=/usr/bin:/bin", *variables))
    node.launcher.launch(spec, StepPrograms(unkillable_s=unkillable_s))
    return job_id


def hooks(notes):
    return [line.split()[0].partition(".")[2] for line in notes.read_text().splitlines()]


def manager_of(node, job_id):
    return spool.read_record(node.spool / StepKey(job_id).name, spool.STARTED)["manager_pid"]


def test_what_hooks_do_reaches_the_script_and_its_end_reaches_them(node, stack_of, notes):
    script = "echo $PROBE_USER $PROBE_PRIVILEGED ${PROBE_GONE-gone} $(ulimit -n) $(env | grep -c SPANK); exit 3"
    job = launch(node, stack_of(), script, "PROBE_GONE=1", "_SLURM_SPANK_OPTION_probe_colour=red")
    assert node.wait_for(StepEnded, job).wait_status == 3 << 8
    assert node.output(job) == "set set gone 77 0\n"
    assert hooks(notes) == [
        "init", "option", "init_post_opt", "user_init", "task_post_fork", "task_init_privileged", "task_init",
        "task_exit", "exit",
    ]  # fmt: skip
    assert f"task_init call=5 uid={USER.pw_uid} euid={USER.pw_uid} colour=red" in notes.read_text()
    assert "TASK_EXIT_STATUS=768" in notes.read_text()


def test_a_script_has_its_arguments_however_many(node, stack_of):
    files = tuple(f"/data/sample-{number:06}.fastq" for number in range(12_000))
    node.launcher.launch(batch(3000, "echo $#", node.work, spank=stack_of(), argv=("script", *files)))
    node.wait_for(StepEnded, 3000)
    assert node.output(3000) == "12000\n"


def test_a_crash_costs_its_own_job_and_not_the_next_of_that_manager(node, stack_of, notes):
    job = launch(node, stack_of(), "echo ran", "PROBE=crash:remote.user_init")
    failed = node.wait_for(StepFailedToStart, job)
    assert (failed.wait_status, failed.slurm_rc) == (256, 0)
    assert "spank: plugin probe.so was killed by signal 11 in or after user_init()\n" in node.output(job)
    after = launch(node, stack_of(), "echo $PROBE_USER")
    node.wait_for(StepEnded, after)
    assert node.output(after) == "set\n"
    assert notes.read_text().count("remote.init call=1 ") == 2


def test_without_the_interface_it_is_said_what_is_missing(stack_of, monkeypatch):
    monkeypatch.setattr(library, "PATH", "/nowhere/libspank.so")
    stack = Stack(library.Context.LOCAL, Voice(), Voice())
    assert not stack.load(stack_of()["plugins"])
    assert "without SPANK support" in stack.complaints[0] and "C compiler" in stack.complaints[0]
    assert stack.load(stack_of(required=False)["plugins"])


@thorough_only
@pytest.mark.parametrize("how", ["crash", "leave"])
@pytest.mark.parametrize("hook", ["init", "init_post_opt", "task_post_fork"])
def test_a_script_does_not_run_whose_plugins_are_gone_and_its_node_is_not_blamed(node, stack_of, how, hook):
    job = launch(node, stack_of(), "echo ran", f"PROBE={how}:remote.{hook}")
    assert node.wait_for(StepFailedToStart, job).slurm_rc == 0
    assert node.output(job).endswith(f" in or after {hook}()\n") and "ran\n" not in node.output(job)


@thorough_only
@pytest.mark.parametrize(
    ("hook", "status"),
    [("task_init_privileged", signal.SIGSEGV), ("task_init", signal.SIGSEGV), ("task_exit", 768), ("exit", 768)],
)
def test_a_later_crash_leaves_the_status_of_the_task(node, stack_of, hook, status):
    job = launch(node, stack_of(), "exit 3", f"PROBE=crash:remote.{hook}")
    ended = node.wait_for(StepEnded if hook != "task_init_privileged" else StepEnded | StepFailedToStart, job)
    assert ended.wait_status & ~0x80 == status


@thorough_only
@pytest.mark.parametrize("hook", ["init", "user_init", "task_post_fork", "task_init", "task_exit", "exit"])
def test_a_job_whose_plugin_hangs_can_be_cancelled_and_holds_up_no_other(node, stack_of, notes, hook):
    job = launch(node, stack_of(), "true", f"PROBE=hang:remote.{hook}", unkillable_s=4.0)
    wait_until(lambda: hook in hooks(notes))
    assert node.wait_for(StepEnded, launch(node, stack_of(), "exit 1")).wait_status == 256
    node.launcher.terminate(job, 0)
    ended = node.wait_for(StepEnded | StepFailedToStart, job)
    assert ended.slurm_rc == 0 and not getattr(ended, "unkillable", False)


@thorough_only
def test_plugins_clean_up_after_a_job_that_is_killed(node, stack_of, notes):
    job = launch(node, stack_of(), "echo > began; sleep 600")
    wait_until((node.work / "began").exists)
    node.launcher.signal(job, signal.SIGKILL)
    assert node.wait_for(StepEnded, job).wait_status == signal.SIGKILL
    assert hooks(notes)[-2:] == ["task_exit", "exit"]


@thorough_only
def test_plugins_that_hang_do_not_outlive_their_manager(node, stack_of, notes):
    job = launch(node, stack_of(), "true", "PROBE=hang:remote.init")
    wait_until(lambda: hooks(notes))
    manager = manager_of(node, job)
    with open(f"/proc/{manager}/task/{manager}/children") as children:
        host = os.pidfd_open(int(children.read()))
    os.kill(manager, signal.SIGKILL)
    assert node.wait_for(StepEnded, job).lost
    assert with_input([host], 20)


@thorough_only
def test_an_optional_plugin_may_fail_or_be_missing(node, stack_of):
    stack = stack_of(required=False)
    stack["plugins"] += stack_of(path="/nowhere.so", required=False)["plugins"]
    job = launch(node, stack, "echo ran", "PROBE=fail:remote.task_init")
    assert (node.wait_for(StepEnded, job).wait_status, node.output(job)) == (0, "ran\n")


@thorough_only
@pytest.mark.parametrize(("more", "slurm_rc"), [("", 1011), ("int slurm_spank_init_failure_mode = 3012;", 0)])
def test_a_plugin_says_whose_fault_it_is_that_its_init_fails(node, stack_of, more, slurm_rc):
    source = node.place / f"blames{slurm_rc}.c"
    hook = "int slurm_spank_init(spank_t s, int c, char **v) { return -1; }"
    source.write_text(f"#include <slurm/spank.h>\nSPANK_PLUGIN(blames, 1)\n{more}\n{hook}\n")
    job = launch(node, stack_of(path=build(source, source.with_suffix(".so"))), "true")
    assert node.wait_for(StepFailedToStart, job).slurm_rc == slurm_rc


@thorough_only
@as_root
def test_a_task_has_the_root_and_the_namespaces_that_a_plugin_gives_it(node, stack_of):
    root = node.place / "root"
    libraries = [word for word in subprocess.check_output(["ldd", "/bin/sh"], text=True).split() if word[0] == "/"]
    for file in ("/bin/sh", *libraries):
        (root / file[1:]).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(file, root / file[1:])
    (root / "tmp").mkdir()
    (script := root / str(node.spool)[1:] / StepKey(2000).name / spool.SCRIPT).parent.mkdir(parents=True)
    script.write_text("#!/bin/sh\ncd /; echo b* t*\n")
    script.chmod(0o755)
    launch(node, stack_of(), "echo outside", f"_SLURM_SPANK_OPTION_probe_new_root={root}", jobs=iter([2000]))
    assert node.wait_for(StepEnded, 2000).wait_status == 0
    assert node.output(2000).endswith("going to /tmp instead\nbin tmp\n")


@thorough_only
def test_a_hook_around_a_job_that_crashes_or_hangs_is_told_from_one_that_fails(stack_of):
    def run(how):
        told = {"SLURM_JOB_ID": "1", "SLURM_JOB_UID": "1", "SLURM_JOB_GID": "1"}
        return run_hook(stack_of(), "job_prolog", told | {"SPANK_PROBE": f"{how}:job_script.job_prolog"}, patience_s)

    patience_s = 60
    assert (run("say"), run("fail"), run("one")) == (True, False, False)
    with pytest.raises(Broken, match="crashed"):
        run("crash")
    patience_s = 1
    with pytest.raises(Broken, match="not returned"):
        run("hang")


@thorough_only
def test_the_daemon_takes_up_a_new_version_of_a_plugin_under_the_same_name(node, stack_of, probe):
    source, path = node.place / "grows.c", node.place / "grows.so"
    hook = "int slurm_spank_init(spank_t s, int c, char **v) { return 0; }"
    source.write_text(f"#include <slurm/spank.h>\nSPANK_PLUGIN(grows, 1)\n{hook}\n")
    resident = Resident()
    resident.change(stack_of(path=build(source, path)))
    before = resident.hooks
    shutil.copy(probe, node.place / "new.so")
    (node.place / "new.so").replace(path)
    resident.change(stack_of(path=path))
    after = resident.hooks
    resident.stop()
    assert before == ["init"] and "job_prolog" in after


@thorough_only
def test_the_daemon_keeps_its_plugins_where_new_ones_fail_and_outlives_those_that_crash(stack_of, notes):
    resident = Resident()
    resident.change(stack_of())
    with pytest.raises(ConfigError, match=r"required plugin probe\.so: init\(\) failed with rc=-1"):
        resident.change(stack_of("fail:slurmd.init"))
    assert hooks(notes) == ["init", "slurmd_exit", "init", "init"]
    resident.change(stack_of("crash:slurmd.init"))
    assert "job_prolog" in resident.hooks
    resident.stop()


@pytest.mark.parametrize("hook", ["init_post_opt", "user_init", "task_post_fork"])
def test_hooks_that_handle_user_input_report_a_job_fault(node, stack_of, hook):
    job = launch(node, stack_of(), "true", f"PROBE=fail:remote.{hook}")
    assert node.wait_for(StepFailedToStart, job).slurm_rc == ESLURMD_EXECVE_FAILED
