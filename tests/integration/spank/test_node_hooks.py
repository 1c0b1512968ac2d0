"""Batch scripts launched directly with the probe plugin: hook effects and misbehaving plugins."""

import os
import shutil
import signal
import subprocess

import pytest

from flurm.config import ConfigError
from flurm.node import spool
from flurm.node.error_numbers import ESLURMD_EXECVE_FAILED
from flurm.node.event_loop import wait_readable
from flurm.node.launch.plan import StepdSettings
from flurm.node.spank.daemon_side import PluginCrashError, SlurmdPlugins, run_hook
from flurm.node.step_events import StepEnded, StepFailedToStart
from flurm.portable import syscalls
from flurm.slurm.launch.spec import StepKey
from flurm.slurm.spank import library
from flurm.slurm.spank.stack import LogTarget, PluginStack
from tests.support.node.harness import USER, LauncherHarness, batch_spec, make_node_directory, wait_until
from tests.support.spank.spank_cluster import build_plugin
from tests.thorough import thorough_only

as_root = pytest.mark.skipif(os.geteuid() != 0, reason="chroot needs root")


@pytest.fixture(scope="module")
def node():
    instance = LauncherHarness(make_node_directory())
    yield instance
    instance.close()


@pytest.fixture
def probe_log(node):
    (path := node.directory / "notes").write_text("")
    path.chmod(0o666)
    return path


@pytest.fixture
def make_stack(probe, probe_log):
    def build_stack(*arguments, path=probe, required=True):
        line = {"path": str(path), "required": required, "arguments": [str(probe_log), *arguments], "place": "f:1"}
        return {"plugins": [line], "slurm_conf": "", "level": library.ERROR, "items": {}, "options": {}}

    return build_stack


def launch(node, stack, script, *variables, unkillable_s=60.0, jobs=iter(range(1, 1000))):  # noqa: B008
    job_id = next(jobs)
    spec = batch_spec(job_id, script, node.work, spank=stack, environment=("PATH=/usr/bin:/bin", *variables))
    node.launcher.launch(spec, StepdSettings(unkillable_s=unkillable_s))
    return job_id


def called_hooks(probe_log):
    return [line.split()[0].partition(".")[2] for line in probe_log.read_text().splitlines()]


def stepd_pid(node, job_id):
    return spool.read_record(node.spool / StepKey(job_id).name, spool.STARTED)["manager_pid"]


def test_hooks_affect_script_and_receive_its_exit_status(node, make_stack, probe_log):
    script = "echo $PROBE_USER $PROBE_PRIVILEGED ${PROBE_GONE-gone} $(ulimit -n) $(env | grep -c SPANK); exit 3"
    job = launch(node, make_stack(), script, "PROBE_GONE=1", "_SLURM_SPANK_OPTION_probe_colour=red")
    assert node.wait_for(StepEnded, job).wait_status == 3 << 8
    assert node.output(job) == "set set gone 77 0\n"
    assert called_hooks(probe_log) == [
        "init", "option", "init_post_opt", "user_init", "task_post_fork", "task_init_privileged", "task_init",
        "task_exit", "exit",
    ]  # fmt: skip
    assert f"task_init call=5 uid={USER.pw_uid} euid={USER.pw_uid} colour=red" in probe_log.read_text()
    assert "TASK_EXIT_STATUS=768" in probe_log.read_text()


def test_script_receives_very_long_argument_list(node, make_stack):
    files = tuple(f"/data/sample-{number:06}.fastq" for number in range(12_000))
    node.launcher.launch(batch_spec(3000, "echo $#", node.work, spank=make_stack(), argv=("script", *files)))
    node.wait_for(StepEnded, 3000)
    assert node.output(3000) == "12000\n"


def test_plugin_crash_does_not_affect_next_job_of_stepd(node, make_stack, probe_log):
    job = launch(node, make_stack(), "echo ran", "PROBE=crash:remote.user_init")
    failed = node.wait_for(StepFailedToStart, job)
    assert (failed.wait_status, failed.slurm_rc) == (256, 0)
    assert "spank: plugin probe.so was killed by signal 11 in or after user_init()\n" in node.output(job)
    next_job = launch(node, make_stack(), "echo $PROBE_USER")
    node.wait_for(StepEnded, next_job)
    assert node.output(next_job) == "set\n"
    assert probe_log.read_text().count("remote.init call=1 ") == 2


def test_missing_spank_library_is_explained(make_stack, monkeypatch):
    monkeypatch.setattr(library, "PATH", "/nowhere/libspank.so")
    stack = PluginStack(library.SpankContext.LOCAL, LogTarget(), LogTarget())
    assert not stack.load(make_stack()["plugins"])
    assert "without SPANK support" in stack.errors[0] and "C compiler" in stack.errors[0]
    assert stack.load(make_stack(required=False)["plugins"])


@thorough_only
@pytest.mark.parametrize("action", ["crash", "leave"])
@pytest.mark.parametrize("hook", ["init", "init_post_opt", "task_post_fork"])
def test_plugin_death_before_launch_fails_job_but_not_node(node, make_stack, action, hook):
    job = launch(node, make_stack(), "echo ran", f"PROBE={action}:remote.{hook}")
    assert node.wait_for(StepFailedToStart, job).slurm_rc == 0
    assert node.output(job).endswith(f" in or after {hook}()\n") and "ran\n" not in node.output(job)


@thorough_only
@pytest.mark.parametrize(
    ("hook", "status"),
    [("task_init_privileged", signal.SIGSEGV), ("task_init", signal.SIGSEGV), ("task_exit", 768), ("exit", 768)],
)
def test_late_plugin_crash_reports_task_status(node, make_stack, hook, status):
    job = launch(node, make_stack(), "exit 3", f"PROBE=crash:remote.{hook}")
    ended = node.wait_for(StepEnded if hook != "task_init_privileged" else StepEnded | StepFailedToStart, job)
    assert ended.wait_status & ~0x80 == status


@thorough_only
@pytest.mark.parametrize("hook", ["init", "user_init", "task_post_fork", "task_init", "task_exit", "exit"])
def test_job_with_hung_plugin_can_be_cancelled_and_blocks_no_other(node, make_stack, probe_log, hook):
    job = launch(node, make_stack(), "true", f"PROBE=hang:remote.{hook}", unkillable_s=4.0)
    wait_until(lambda: hook in called_hooks(probe_log))
    assert node.wait_for(StepEnded, launch(node, make_stack(), "exit 1")).wait_status == 256
    node.launcher.terminate(job, 0)
    ended = node.wait_for(StepEnded | StepFailedToStart, job)
    assert ended.slurm_rc == 0 and not getattr(ended, "unkillable", False)


@thorough_only
def test_plugins_clean_up_after_a_job_that_is_killed(node, make_stack, probe_log):
    job = launch(node, make_stack(), "echo > began; sleep 600")
    wait_until((node.work / "began").exists)
    node.launcher.signal(job, signal.SIGKILL)
    assert node.wait_for(StepEnded, job).wait_status == signal.SIGKILL
    assert called_hooks(probe_log)[-2:] == ["task_exit", "exit"]


@thorough_only
def test_hung_plugin_does_not_outlive_stepd(node, make_stack, probe_log):
    job = launch(node, make_stack(), "true", "PROBE=hang:remote.init")
    wait_until(lambda: called_hooks(probe_log))
    stepd = stepd_pid(node, job)
    with open(f"/proc/{stepd}/task/{stepd}/children") as children:
        host = syscalls.pidfd_open(int(children.read()))
    os.kill(stepd, signal.SIGKILL)
    assert node.wait_for(StepEnded, job).lost
    assert wait_readable([host], 20)


@thorough_only
def test_an_optional_plugin_may_fail_or_be_missing(node, make_stack):
    stack = make_stack(required=False)
    stack["plugins"] += make_stack(path="/nowhere.so", required=False)["plugins"]
    job = launch(node, stack, "echo ran", "PROBE=fail:remote.task_init")
    assert (node.wait_for(StepEnded, job).wait_status, node.output(job)) == (0, "ran\n")


@thorough_only
@pytest.mark.parametrize(("declaration", "slurm_rc"), [("", 1011), ("int slurm_spank_init_failure_mode = 3012;", 0)])
def test_init_failure_mode_selects_node_or_job_failure(node, make_stack, declaration, slurm_rc):
    source = node.directory / f"blames{slurm_rc}.c"
    hook = "int slurm_spank_init(spank_t s, int c, char **v) { return -1; }"
    source.write_text(f"#include <slurm/spank.h>\nSPANK_PLUGIN(blames, 1)\n{declaration}\n{hook}\n")
    job = launch(node, make_stack(path=build_plugin(source, source.with_suffix(".so"))), "true")
    assert node.wait_for(StepFailedToStart, job).slurm_rc == slurm_rc


@thorough_only
@as_root
def test_task_inherits_root_and_namespaces_set_by_plugin(node, make_stack):
    root = node.directory / "root"
    libraries = [token for token in subprocess.check_output(["ldd", "/bin/sh"], text=True).split() if token[0] == "/"]
    for file in ("/bin/sh", *libraries):
        (root / file[1:]).parent.mkdir(parents=True, exist_ok=True)
        shutil.copy(file, root / file[1:])
    (root / "tmp").mkdir()
    (script := root / str(node.spool)[1:] / StepKey(2000).name / spool.SCRIPT).parent.mkdir(parents=True)
    script.write_text("#!/bin/sh\ncd /; echo b* t*\n")
    script.chmod(0o755)
    launch(node, make_stack(), "echo outside", f"_SLURM_SPANK_OPTION_probe_new_root={root}", jobs=iter([2000]))
    assert node.wait_for(StepEnded, 2000).wait_status == 0
    assert node.output(2000).endswith("going to /tmp instead\nbin tmp\n")


@thorough_only
def test_prolog_hook_crash_or_hang_is_distinguished_from_failure(make_stack):
    def run(action):
        env = {"SLURM_JOB_ID": "1", "SLURM_JOB_UID": "1", "SLURM_JOB_GID": "1"}
        return run_hook(make_stack(), "job_prolog", env | {"SPANK_PROBE": f"{action}:job_script.job_prolog"}, timeout_s)

    timeout_s = 60
    assert (run("say"), run("fail"), run("one")) == (True, False, False)
    with pytest.raises(PluginCrashError, match="crashed"):
        run("crash")
    timeout_s = 1
    with pytest.raises(PluginCrashError, match="not returned"):
        run("hang")


@thorough_only
def test_daemon_reloads_plugin_replaced_at_same_path(node, make_stack, probe):
    source, path = node.directory / "grows.c", node.directory / "grows.so"
    hook = "int slurm_spank_init(spank_t s, int c, char **v) { return 0; }"
    source.write_text(f"#include <slurm/spank.h>\nSPANK_PLUGIN(grows, 1)\n{hook}\n")
    resident = SlurmdPlugins()
    resident.reload(make_stack(path=build_plugin(source, path)))
    before = resident.hooks
    shutil.copy(probe, node.directory / "new.so")
    (node.directory / "new.so").replace(path)
    resident.reload(make_stack(path=path))
    after = resident.hooks
    resident.stop()
    assert before == ["init"] and "job_prolog" in after


@thorough_only
def test_daemon_keeps_old_plugins_if_new_ones_fail_and_survives_crash(make_stack, probe_log):
    resident = SlurmdPlugins()
    resident.reload(make_stack())
    with pytest.raises(ConfigError, match=r"required plugin probe\.so: init\(\) failed with rc=-1"):
        resident.reload(make_stack("fail:slurmd.init"))
    assert called_hooks(probe_log) == ["init", "slurmd_exit", "init", "init"]
    resident.reload(make_stack("crash:slurmd.init"))
    assert "job_prolog" in resident.hooks
    resident.stop()


@pytest.mark.parametrize("hook", ["init_post_opt", "user_init", "task_post_fork"])
def test_hooks_that_handle_user_input_report_a_job_fault(node, make_stack, hook):
    job = launch(node, make_stack(), "true", f"PROBE=fail:remote.{hook}")
    assert node.wait_for(StepFailedToStart, job).slurm_rc == ESLURMD_EXECVE_FAILED
