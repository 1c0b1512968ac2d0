"""The environment and cgroup of the commands in oci.conf."""

from flurm.node import launcher
from flurm.node.launch.plan import StepdSettings, make_plan
from flurm.node.step_events import StepEnded, StepFailedToStart
from tests.support.node.harness import batch_spec


def run_container(node, *settings: str, run: str = "true") -> None:
    """Run a job whose PATH starts with a `touch` that does nothing."""
    (node.directory / "oci.conf").write_text("\n".join(("IgnoreFileConfigJson=true", f'RunTimeRun="{run}"', *settings)))
    (node.work / "touch").symlink_to("/bin/true")
    spec = batch_spec(
        1, "true", node.work, container="image", environment=(f"PATH={node.work}:/bin", "HIDDEN=1", "KEPT=2")
    )
    node.launcher.launch(spec, StepdSettings(conf_dir=str(node.directory)))
    node.wait_for(StepEnded, 1)


def test_runtime_delete_uses_the_path_of_the_daemon(node):
    run_container(node, f'RunTimeDelete="touch {node.work}/deleted"')
    assert (node.work / "deleted").exists()


def test_runtime_run_is_found_on_the_path_of_the_daemon(node):
    run_container(node, run="touch started")
    assert (node.work / "started").exists()


def test_runtime_run_passes_on_the_path_of_the_job(node):
    run_container(node, run="printenv PATH")
    assert node.output(1) == f"{node.work}:/bin\n"


def test_runtime_delete_honours_runtime_env_exclude(node):
    run_container(node, f'RunTimeDelete="echo $HIDDEN$KEPT > {node.work}/seen"', 'RunTimeEnvExclude="^HIDDEN="')
    assert (node.work / "seen").read_text() == "2\n"


def test_runtime_delete_runs_in_the_cgroup_of_the_step(node):
    node.launcher._cgroup_root = str(node.directory)
    run_container(node, f'RunTimeDelete="echo $PPID > {node.work}/parent"')
    last_entered = (node.directory / "job_1/step_batch/cgroup.procs").read_text()
    assert last_entered == (node.work / "parent").read_text().strip()


def test_scratch_directory_is_removed_for_a_job_with_denied_devices(node, monkeypatch):
    scratch = node.work / "scratch"
    scratch.mkdir()
    additions = {"scratch": str(scratch), "denied": [["c", 4, 10]]}
    monkeypatch.setattr(launcher, "make_plan", lambda *arguments: make_plan(*arguments) | additions)
    node.launcher.launch(batch_spec(1, "true", node.work))
    node.wait_for(StepEnded | StepFailedToStart, 1)
    assert not scratch.exists()
