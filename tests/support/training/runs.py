"""Plays the cases of the matrix on one lab, several at a time, and records what happened for the tests to judge.

A case spends most of its time waiting, for its program's sleeps, the time limit or a copy. The cases that lose their
node go first, and all lose the same one.
"""

import contextlib
import itertools
import re
import time
from collections.abc import Callable, Iterator
from concurrent.futures import Future, ThreadPoolExecutor
from dataclasses import dataclass, field
from datetime import UTC, datetime
from typing import NamedTuple

from tests.support.faults.training import TORCH_BIN
from tests.support.training.cases import MORE_PROGRAMS, PROGRAMS, SCRIPTS, Case, Ending, Wrapper
from tests.support.training.lab import TrainingLab
from tests.support.waiting import poll

CONCURRENT_CASES = 5
TIMEOUT_S = 300
VICTIM, SURVIVORS = "node1", "node2,node3"
_ENDED_STATES = {"COMPLETED", "FAILED", "CANCELLED", "TIMEOUT", "NODE_FAIL"}
_ports = itertools.count(29500)


class Report(NamedTuple):
    """A line that `programs/common.py` prints."""

    event: str
    value: str
    time_s: float


def parse_runs(output: str) -> list[list[Report]]:
    """Return the reports in a job's output, run by run."""
    runs: list[list[Report]] = []
    for event, value, time_s in re.findall(
        r"(starting|trained|saving|saved|finished) [a-z ]+ (\w+) at ([\d.]+)", output
    ):
        if event == "starting":
            runs.append([])
        runs[-1].append(Report(event, value, float(time_s)))
    return runs


def newest_step(run: list[Report], *events: str, before_s: float = float("inf")) -> int:
    """Return the highest step that a run has reported with one of these events, or 0."""
    return max((int(each.value) for each in run if each.event in events and each.time_s < before_s), default=0)


@dataclass
class Outcome:
    """The output and final state of a case."""

    output: str = ""
    """The output of all runs."""
    oldest_allowed_step: int = 0
    """The step of the newest save that the next run certainly could have had."""
    final_state: str = ""
    changed_files: str = ""
    """The changes that the continuation has made to the files of the earlier job."""
    notes: list[str] = field(default_factory=list)

    def describe(self) -> str:
        """Return the notes and the output, with only the last of consecutive lines about trained steps."""
        return "\n".join([*self.notes, re.sub(r"(?m)(^trained step .*\n)+", r"\1", self.output)])


class Trial:
    """The jobs of one case, in a project of their own."""

    def __init__(self, lab: TrainingLab, case: Case, name: str) -> None:
        self.lab, self.case, self.project = lab, case, lab.add_project(name)
        self.outcome, self.jobs, self.node = Outcome(), list[str](), ""

    def submit(self, program_options: str = "") -> None:
        """Submit the job, and wait until it has a node."""
        case, options = self.case, "--sync --mem 4G --time 20m"
        command = f"{(PROGRAMS | MORE_PROGRAMS)[case.program].format(port=next(_ports))} {program_options}"
        if not case.saves_on_sigterm:
            command += " --no-save-on-sigterm"
        if case.wrapper in SCRIPTS:
            self.project.write("job.sh", SCRIPTS[case.wrapper].format(command=command, tasks=case.tasks))
            command = "job.sh"
        elif case.wrapper is Wrapper.UV:
            command = f"uv run {command}"
        elif case.wrapper is Wrapper.CONTAINER:
            options += f" {self.lab.container_options()}"
        if case.ending is Ending.LOST_NODE:
            options += " --retries 1 --retry-on node-failure --fence"
        environment = f"PATH={TORCH_BIN}:$PATH OMP_NUM_THREADS=1"
        self.jobs.append(self.project.check(f"{environment} flurm submit --parsable {options} {command}").strip())
        self.node = self._wait_for("a node", lambda: self._read_field("NodeList"))

    def stop_and_continue(self) -> Outcome:
        """Play a case whose run is paused, reaches its time limit or is cancelled."""
        self.submit()
        if self.case.saves_on_sigterm:
            self._wait_for_report(22, "trained")
        else:
            self._wait_for_report(40, "saving", "saved")
        begun_save = newest_step(self._peek_at_first_run(), "saving", "saved")
        self._stop()
        first_run = parse_runs(self._read_output())[0]
        self.outcome.oldest_allowed_step = max(begun_save, newest_step(first_run, "saved"))
        if self.case.must_save_when_stopped:
            # The Trainer may train one more step after its save.
            self.outcome.oldest_allowed_step = newest_step(first_run, "trained") - (self.case.program == "trainer")
        if self.case.ending is Ending.PAUSE:
            self._continue_paused_job()
        else:
            self._continue_ended_job()
        return self.outcome

    def wait_for_copied_save(self) -> None:
        """Wait until another node has a copy with a save."""
        self._wait_for_report(20, "saved")
        self._wait_for("a copy with a save", self._find_copied_step)

    def recover(self) -> Outcome:
        """Follow a job whose node has just been lost."""
        self.outcome.oldest_allowed_step = self._find_copied_step()
        self.finish()
        return self.outcome

    def finish(self) -> None:
        """Wait for the newest job to end, and record its state and all output."""
        self._wait_for("the job's end", lambda: self._read_field("State") in _ENDED_STATES)
        self.outcome.final_state, self.outcome.output = self._read_field("State"), self._read_output()

    def _stop(self) -> None:
        job = self.jobs[0]
        self._note_processes()
        match self.case.ending:
            case Ending.PAUSE:
                self.project.check(f"flurm pause {job}")
                state = "PENDING"
            case Ending.TIME_LIMIT:
                self.project.check(f"flurm scontrol update JobId={job} TimeLimit=1")
                state = "TIMEOUT"
            case _:
                self.project.check(f"flurm cancel {job}")
                state = "CANCELLED"
        start_s = time.monotonic()
        self._wait_for("the run's end", lambda: self._read_field("State") in {state, *_ENDED_STATES})
        self.outcome.notes.append(f"The run ended after {time.monotonic() - start_s:.0f} s.")
        self.outcome.notes.append(self.project.run(f"flurm why {job}").stdout)
        assert self._read_field("State") == state, self._diagnose(f"the job is not {state}")

    def _continue_paused_job(self) -> None:
        if self.case.moves:
            self.project.check(f"flurm scontrol update JobId={self.jobs[0]} ExcNodeList={self.node}")
        self._continue("")
        self.finish()

    def _continue_ended_job(self) -> None:
        self.project.check(f"flurm cp {self.jobs[0]}: {self.project.path}.before")
        self._continue("--time 20m" + (f" --exclude {self.node}" if self.case.moves else ""))
        self.finish()
        self.project.check(f"flurm cp {self.jobs[0]}: {self.project.path}.after")
        self.outcome.changed_files = self.project.run(f"diff -rq {self.project.path}.{{before,after}}").stdout

    def _continue(self, options: str) -> None:
        result = self.project.run(f"flurm continue --parsable {options} {self.jobs[0]}")
        assert result.exit == 0, self._diagnose(f"flurm continue failed: {result.stderr}")
        if (job := result.stdout.strip()) not in self.jobs:
            self.jobs.append(job)

    def _find_copied_step(self) -> int:
        shown = re.search(
            rf"JobDirCopy=\S+ Of={self.node} CopyTime=([\d:T-]+)", self.project.check(f"flurm show {self.jobs[0]}")
        )
        copy_time_s = datetime.fromisoformat(shown[1]).replace(tzinfo=UTC).timestamp() if shown else 0
        return newest_step(self._peek_at_first_run(), "saved", before_s=copy_time_s)

    def _peek_at_first_run(self) -> list[Report]:
        return next(iter(parse_runs(self.lab.peek_at_output(self.node, self.jobs[0]))), [])

    def _wait_for_report(self, step: int, *events: str) -> None:
        has_reported = poll(lambda: newest_step(self._peek_at_first_run(), *events) >= step, TIMEOUT_S, interval_s=0.1)
        assert has_reported, self._diagnose(f"the program has not reached step {step}")

    def _wait_for[T](self, what: str, check: Callable[[], T]) -> T:
        result = poll(check, TIMEOUT_S, interval_s=2)
        assert result, self._diagnose(f"timed out waiting for {what}")
        return result

    def _read_field(self, name: str) -> str:
        return self.project.check(f"flurm squeue -h -t all -j {self.jobs[-1]} -O {name}").strip()

    def _read_output(self) -> str:
        return "".join(self.project.run(f"flurm logs {job}").stdout for job in self.jobs)

    def _note_processes(self) -> None:
        pids = f"$(grep -lsxz SLURM_JOB_ID={self.jobs[0]} /proc/[0-9]*/environ | cut -d/ -f3)"
        listing = self.lab.node(self.node).run(f"ps -ww --forest -o pid,ppid,sid,stat,args {pids} | cut -c-200")
        self.outcome.notes.append(listing.stdout)

    def _diagnose(self, problem: str) -> str:
        self._note_processes()
        self.outcome.output = self._read_output()
        why = self.project.run(f"flurm why {self.jobs[-1]}; flurm cancel {self.jobs[-1]}").stdout
        return f"{self.case}: {problem}\n{why}{self.outcome.describe()}"


class Matrix:
    """The cases that are being played, and an undisturbed run of each of their programs."""

    def __init__(self, lab: TrainingLab, cases: list[Case], pool: ThreadPoolExecutor) -> None:
        self._lab = lab
        if any(case.wrapper is Wrapper.CONTAINER for case in cases):
            lab.write_image()
        lost = [Trial(lab, case, str(case)) for case in cases if case.ending is Ending.LOST_NODE]
        stopped = [Trial(lab, case, str(case)) for case in cases if case.ending is not Ending.LOST_NODE]
        self.outcomes: dict[Case, Future[Outcome]] = self._lose_node(lost) if lost else {}
        programs = dict.fromkeys(case.program for case in cases)
        self.undisturbed = {program: pool.submit(self._run_undisturbed, program) for program in programs}
        stopped.sort(key=lambda trial: trial.case.ending is not Ending.TIME_LIMIT)  # These take longest.
        self.outcomes |= {trial.case: pool.submit(trial.stop_and_continue) for trial in stopped}

    @classmethod
    @contextlib.contextmanager
    def play(cls, lab: TrainingLab, cases: list[Case]) -> Iterator[Matrix]:
        pool = ThreadPoolExecutor(CONCURRENT_CASES)
        try:
            yield cls(lab, cases, pool)
        finally:
            pool.shutdown(wait=False, cancel_futures=True)

    def _lose_node(self, trials: list[Trial]) -> dict[Case, Future[Outcome]]:
        # A job that names its node could not be retried elsewhere.
        self._lab.controller.check(f"flurm scontrol update NodeName={SURVIVORS} State=DRAIN Reason=test")
        for trial in trials:
            trial.submit()
        self._lab.controller.check(f"flurm scontrol update NodeName={SURVIVORS} State=RESUME")
        for trial in trials:
            trial.wait_for_copied_save()
        self._lab.power_off(VICTIM)
        with ThreadPoolExecutor(len(trials)) as followers:
            return {trial.case: followers.submit(trial.recover) for trial in trials}

    def _run_undisturbed(self, program: str) -> Outcome:
        trial = Trial(self._lab, Case(program, Wrapper.DIRECT, Ending.PAUSE), f"{program}-undisturbed")
        trial.submit("--step-seconds 0")
        trial.finish()
        return trial.outcome
