"""Tests of the scenario framework: parsing, output normalisation and completeness of the golden files."""

import time

import pytest

from tests.support.slurm import golden
from tests.support.slurm.accepted_differences import (
    ACCEPTED_DIFFERENCES,
    AcceptedDifference,
    apply_accepted_differences,
)
from tests.support.slurm.cluster import ALL_RELEASES
from tests.support.slurm.normalise import normalise
from tests.support.slurm.sandbox import CommandResult
from tests.support.slurm.scenarios import (
    Scenario,
    ScenarioStep,
    ScenarioStuckError,
    load_scenarios,
    parse_scenarios,
    run_scenario,
)


class FakeSandbox:
    """A sandbox that stores written files in memory."""

    def __init__(self) -> None:
        self.files: dict[str, str] = {}

    def write(self, path: str, text: str, user: str = "root", mode: int = 0o644) -> None:
        self.files[path] = text


class FakeCluster:
    """A cluster that looks up command output in a table. Other commands print nothing."""

    release = "22.05"

    def __init__(self, outputs: dict[str, str]) -> None:
        self.outputs = outputs
        self.commands: list[str] = []
        self.sandbox = FakeSandbox()

    def client(self, command: str, user: str = "root", timeout_s: int = 30) -> CommandResult:
        self.commands.append(f"{user}: {command}")
        return CommandResult(self.outputs.get(command, ""), "", 0)

    run_admin = client


def parse_single_scenario(text: str) -> Scenario:
    (scenario,) = parse_scenarios(text, "area")
    return scenario


@pytest.mark.parametrize("release", ALL_RELEASES)
def test_scenarios_and_golden_files_correspond(release: str) -> None:
    expected = {f"{scenario.name}.json" for scenario in load_scenarios() if scenario.applies_to(release)}
    assert {path.name for path in (golden.DIRECTORY / release).iterdir()} == expected


@pytest.mark.parametrize("release", ALL_RELEASES)
def test_golden_file_contains_commands_of_its_scenario(release: str) -> None:
    for scenario in load_scenarios():
        if not scenario.applies_to(release):
            continue
        lines = [line for line in scenario.lines if not line.startswith("@") or line.startswith(f"@{release} ")]
        for step in golden.load(release, scenario):
            assert any(line.endswith(f"{step.user}: {step.command}") for line in lines), (scenario.name, step.command)


def test_job_ids_are_counted_from_the_lowest() -> None:
    assert normalise("Submitted batch job 70012, slurm-70013_4.out, 70012.70013, 17001, 170012, 0.70012", 70012) == (
        "Submitted batch job <J+0>, slurm-<J+1>_4.out, <J+0>.<J+1>, 17001, 170012, 0.70012"
    )


def test_current_times_are_masked_and_fixed_dates_are_kept() -> None:
    now = time.strftime("%Y-%m-%dT%H:%M:%S")
    assert normalise(f"{now} 2035-01-02T03:04:05 {int(time.time())}", 0) == "<time> 2035-01-02T03:04:05 <epoch>"


def test_elapsed_seconds_become_zero_and_exit_codes_and_limits_stay() -> None:
    text = "RunTime=00:00:07 TimeLimit=00:10:00 ExitCode=0:15 0:03 10:00 1:00:00 0:9"
    assert normalise(text, 0) == "RunTime=00:00:00 TimeLimit=00:10:00 ExitCode=0:15 0:00 10:00 1:00:00 0:9"


def test_hide_pattern_masks_its_groups() -> None:
    assert normalise("pid 17 of 18\npid 19", 0, [r"^pid (\d+)(?: of (\d+))?"]) == "pid <...> of <...>\npid <...>"


def test_scenario_runs_its_lines_and_records_output() -> None:
    scenario = parse_single_scenario(
        "## name\n# why\nfile bob a.sh\n    #!/bin/sh\n    true\nA = bob: sbatch a.sh\nroot: scancel ${A}_1\n"
    )
    cluster = FakeCluster({"sbatch a.sh": "Submitted batch job 70007\n"})
    steps = run_scenario(scenario, cluster)  # type: ignore[arg-type]
    assert cluster.sandbox.files == {"/mnt/bob/a.sh": "#!/bin/sh\ntrue\n"}
    assert cluster.commands[:2] == ["bob: sbatch a.sh", "root: scancel 70007_1"]
    assert [step.stdout for step in steps] == ["Submitted batch job <J+0>\n", ""]


def test_line_for_other_release_is_skipped() -> None:
    scenario = parse_single_scenario("## name\n@24.11 bob: newer\n@22.05 bob: older\n")
    assert [step.command for step in run_scenario(scenario, FakeCluster({}))] == ["older"]  # type: ignore[arg-type]


def test_a_wait_ends_when_every_record_has_the_state() -> None:
    command = "squeue -h -r -t all -j 5 -o '%T %r' || true"
    cluster = FakeCluster({command: "PENDING ReqNodeNotAvail, UnavailableNodes:n1\nPENDING Priority\n"})
    run_scenario(parse_single_scenario("## name\nwait 5 PENDING\n"), cluster)  # type: ignore[arg-type]
    assert cluster.commands[0] == f"root: {command}"


def test_submission_without_job_id_raises() -> None:
    with pytest.raises(ScenarioStuckError, match="no job id was printed for A"):
        run_scenario(parse_single_scenario("## name\nA = bob: sbatch a.sh\n"), FakeCluster({}))  # type: ignore[arg-type]


@pytest.mark.parametrize("difference", ACCEPTED_DIFFERENCES, ids=lambda difference: difference.scenario)
def test_accepted_difference_changes_golden_output(difference: AcceptedDifference) -> None:
    (scenario,) = (scenario for scenario in load_scenarios() if scenario.name == difference.scenario)
    for release in difference.releases:
        recorded = golden.load(release, scenario)
        assert apply_accepted_differences(release, scenario.name, recorded) != recorded


def test_outdated_accepted_difference_raises() -> None:
    step = ScenarioStep("alice", "scontrol show config", "nothing of the kind\n", "", 0)
    with pytest.raises(ValueError, match="take the difference out"):
        apply_accepted_differences("22.05", "scontrol-show_config", [step])
