"""The operations that have a speed target, each beside its reference.

They run on a new cluster, after Debian's Slurm has run the same commands with one node and its quickest scheduler
settings. Figures are CPU times of all processes, and the best of several runs.
"""

import functools
import random
import re
import sys
import time
from collections.abc import Iterator
from concurrent.futures import ThreadPoolExecutor
from dataclasses import replace
from pathlib import Path
from statistics import median
from typing import NamedTuple

from bench.breadth import transfers
from bench.breadth.idle import IdleCost
from bench.breadth.lab import Lab
from bench.breadth.meter import AGENT, CpuCounter, Meter, Session, Variables
from bench.breadth.operation import Case, Interface
from bench.breadth.operation import Operation as Op
from bench.breadth.slow_link import Traffic, delay_link
from bench.clusters import SLURM_CONF_PATH, SlurmCluster
from bench.report import align_columns
from tests.support.venvs import UV_BUILD, pyproject, write_wheel
from tests.support.waiting import until_loop

GROUPS = (
    "idle", "history", "everyday", "distance", "edit", "clean", "srun", "array", "snapshot", "environment", "large",
    "many", "quiet", "listing",
)  # fmt: skip
"""The groups of rows, in the order in which they must run."""
RUNS, LISTING_RUNS, SNAPSHOT_RUNS = 5, 3, 2
HISTORY_JOBS, LISTED_JOBS, ARRAY_TASKS, SNAPSHOT_FILES, SNAPSHOT_BYTES = 10_000, 66_000, 200, 5_000, 50 << 20
DEPENDENCIES, MAX_ENVIRONMENT_DELAY_MS = 100, 300
COPY_DELAY_S = 4
"""The time after a job's end within which the copy of its directory has begun."""
EVERYDAY = {
    "show": Op("flurm show $DONE", "has COMPLETED"),
    "why": Op("flurm why $DONE", "has $DONE"),
    "logs": Op("flurm logs $DONE", "has finished"),
    "submit": Op("flurm submit --hold true", "queued"),
    "cancel": Op("flurm cancel $NEW", "state $NEW CANCELLED", prepare="held"),
    "history": Op("flurm history", "has $DONE"),
    "gpus": Op("flurm gpus", "has node2"),
    "status": Op("flurm status", "has '2 up'"),
}
ROUND_TRIPS = {"submit --hold true": 3, "status": 3, "why $DONE": 3, "show $DONE": 3, "run echo hello": 6}
"""The target of each command."""
SSH_ROUND_TRIPS, WAITED_TASKS = 2, 1000
EDITED_FILES, CLEANED_TASKS, MAX_CLEAN_MS = 2000, 1000, 2000
_CREATE_PACKAGE = """
mkdir -p ~/package/src/model; cd ~/package; echo "$TOML" > pyproject.toml; touch src/model/__init__.py
head -c $((FILES * 4000)) /dev/urandom | base64 | split -n r/$FILES -a 4 - src/model/part
echo 'import model, time, tool; print(time.time_ns())' > train.py; printf '%s\\n' .venv __pycache__ > .gitignore
uv lock; git init -q; git add .; git -c user.name=a -c user.email=a commit -qm first"""
_SSH = "ssh -l alice -i $HOME/key -o StrictHostKeyChecking=no -o UserKnownHostsFile=/dev/null -o LogLevel=error"
_KEPT_SSH = f"{_SSH} -o ControlMaster=auto -o ControlPath=$HOME/control -o ControlPersist=30"
_BY_HAND = """rsync -az -e "{ssh}" --exclude .git --exclude .venv ./ $NODE:package/
{ssh} $NODE "cd package; $(command -v uv) run -q -p $(command -v python) python train.py"
"""
_SUBMIT = "flurm submit --parsable --hold true"
_ARRAY = "--array 1-$TASKS --mem 200 --output /dev/null"
_SLURM_ARRAY = f"sbatch {_ARRAY} --wrap true; while squeue -h | grep -q .; do sleep 0.5; done"


class Row(NamedTuple):
    """A measurement, its reference, and the highest ratio of the two that meets the target."""

    name: str
    own_ms: float
    reference: str
    reference_ms: float
    target: float


def format_rows(rows: list[Row]) -> str:
    """Return the table of the rows."""
    lines = [("measurement, in CPU ms unless stated", "FLURM", "reference", "", "ratio", "target", "met")]
    for name, own_ms, reference, reference_ms, target in rows:
        ratio = own_ms / reference_ms
        figures = (f"{reference_ms:,.1f}", f"{ratio:.2f}", f"{target:g}", "yes" if ratio <= target else "no")
        lines.append((name, f"{own_ms:,.1f}", reference, *figures))
    return "\n".join(align_columns(lines, (0, 2)))


def list_idle_rows(cost: IdleCost) -> list[Row]:
    """Compare three idle machines with their budgets."""
    return [
        Row("three idle machines, CPU ms per s", cost.cpu_ms_per_s, "budget", 50, 1),
        Row("three idle machines, wake-ups per s", cost.wakeups_per_s, "budget", 333, 1),
        Row("three idle machines, MiB", cost.memory_mib, "budget", 400, 1),
        Row("three idle machines, kB written per s", cost.written_kb_per_s, "1 kB per s", 1, 0),
    ]


def _scaled(count: int, scale: float) -> int:
    return max(20, round(count * scale))


def measure_slurm(
    groups: list[str], counter: CpuCounter, directory: Path, load_program: Path, scale: float
) -> dict[str, float]:
    """Return Slurm's CPU time for those of the groups that have it as their reference."""
    if not {"srun", "array", "listing"} & set(groups):
        return {}
    directory.mkdir()
    with SlurmCluster(directory, load_program) as cluster:
        cluster.sandbox.expose_paths(AGENT, Path(sys.prefix), Path(sys.base_prefix))
        meter, slurm_ms = Meter(counter, cluster.sandbox), {}
        shell = Session(functools.partial(cluster.sandbox.argv, user="alice"), python=sys.executable)
        if "srun" in groups:
            slurm_ms["srun"] = min(meter.measure(shell, "srun true").cpu_ms for _ in range(RUNS))
        if "array" in groups:
            slurm_ms["array"] = _time_task_ms(meter, shell, _SLURM_ARRAY, _scaled(ARRAY_TASKS, scale), delay_s=0)
            shell.run(f"(($(squeue -h -r -t completed | wc -l) >= {_scaled(ARRAY_TASKS, scale)}))")
        if "listing" in groups:
            # Otherwise each submission scans the whole queue.
            cluster.run(f"sed -i 's/^SchedulerParameters=.*/SchedulerParameters=defer/' {SLURM_CONF_PATH}")
            cluster.run("scontrol reconfigure")
            cluster.run_load("submit", jobs := _scaled(LISTED_JOBS, scale), 8)
            counter.settle(timeout_s=20, window_s=1)
            slurm_ms["listing"] = min(meter.measure(shell, "squeue").cpu_ms for _ in range(LISTING_RUNS))
            shell.run(f"(($(wc -l < $OUT.previous) > {jobs}))")
        shell.close()
    return slurm_ms


class Targets:
    """Measures FLURM's side on a new lab. Each of `GROUPS` except "idle" is a method that yields rows."""

    def __init__(self, lab: Lab, slurm_ms: dict[str, float], seed: int, scale: float) -> None:
        self._lab, self._slurm_ms, self._rng, self._scale = lab, slurm_ms, random.Random(seed), scale
        self._variables = {"DONE": int(lab.script("finished echo finished"))}

    def _best_ms(self, operation: Op, interface: Interface = Interface.HOST, runs: int = RUNS) -> float:
        return min(self._lab.measure_once(Case(interface, operation), self._variables).cpu_ms for _ in range(runs))

    def history(self) -> Iterator[Row]:
        """Compare the last jobs of a long history with a short one."""
        count = _scaled(HISTORY_JOBS, self._scale)
        self._lab.fill_history(self._variables["DONE"], 9)
        short_ms = self._best_ms(Op("flurm history", "count COMPLETED 10"))
        self._lab.fill_history(self._variables["DONE"], count - 1)
        long_ms = self._best_ms(Op("flurm history", "count COMPLETED 20"))
        self._lab.fill_history(self._variables["DONE"], 0)
        yield Row(f"flurm history, out of {count:,} jobs", long_ms, "out of 10", short_ms, 1.3)

    def everyday(self) -> Iterator[Row]:
        """Compare the everyday commands with `flurm queue` on a host."""
        queue = Op("flurm queue", "lines 1")
        queue_ms = self._best_ms(queue, runs=2 * RUNS)
        for interface in (Interface.HOST, Interface.LAPTOP):
            for name, operation in (EVERYDAY if interface is Interface.HOST else {"queue": queue} | EVERYDAY).items():
                own_ms = self._best_ms(operation, interface)
                yield Row(f"flurm {name}, on a {interface}", own_ms, "flurm queue, on a host", queue_ms, 2)

    def distance(self) -> Iterator[Row]:
        """Count the round trips of commands from a laptop that is 20 ms away, and the bytes that `flurm wait` gets."""
        lab, tasks = self._lab, _scaled(WAITED_TASKS, self._scale)
        with lab.move_laptop_away() as total:

            def measure(code: str) -> Traffic:
                before = replace(total)
                lab.script(code, self._variables, Interface.LAPTOP)
                return total.since(before)

            for command, target in ROUND_TRIPS.items():
                count = median(measure(f"flurm {command}").round_trips for _ in range(RUNS))
                name = f"round trips of flurm {command.split()[0]}"
                yield Row(name, count, "a kept ssh", SSH_ROUND_TRIPS, target / SSH_ROUND_TRIPS)
            lab.script("flurm scancel -u alice -t pending", None, Interface.LAPTOP)
            job = lab.script(f"flurm submit --parsable --no-sync {_ARRAY} true", {"TASKS": tasks}, Interface.LAPTOP)
            received_kb = measure(f"flurm wait {job}").received_bytes / 1000
            yield Row(f"kB received by flurm wait, {tasks:,} tasks", received_kb, "1 kB per task", tasks, 1)

    def edit(self) -> Iterator[Row]:
        """Time from a one-line edit on a distant laptop to the job's first line, beside rsync, ssh and `uv run`."""
        lab, laptop, node = self._lab, Interface.LAPTOP, self._lab.first_node
        write_wheel(wheels := lab.directory / "edit-wheels", "tool", "1")
        variables = {"TOML": pyproject(wheels, "tool", extra=UV_BUILD), "FILES": _scaled(EDITED_FILES, self._scale)}
        lab.script(_CREATE_PACKAGE, variables, laptop)
        transfers.start_sshd(lab, node)

        def time_ms(command: str) -> float:
            edit = "cd ~/package; echo A = $RANDOM >> src/model/__init__.py"
            output = lab.script(f"{edit}; date +%s%N\n{command}", {"NODE": node.address}, laptop)
            lab.meter.counter.settle(timeout_s=2 * COPY_DELAY_S, window_s=0.5)
            edited_ns, printed_ns = map(int, re.findall(r"(?m)^[0-9]{19}$", output))
            return (printed_ns - edited_ns) / 1e6

        commands = "flurm run -w node1 python train.py", _BY_HAND.format(ssh=_SSH), _BY_HAND.format(ssh=_KEPT_SSH)
        with lab.move_laptop_away(), delay_link(lab.laptop, node, 22):
            _, *rounds = ([*map(time_ms, commands)] for _ in range(1 + RUNS))  # The first sends everything.
        own_ms, new_ms, kept_ms = map(median, zip(*rounds, strict=True))
        name = "wall time from an edit to the first line"
        yield Row(name, own_ms, "rsync, ssh and uv run", new_ms, 1.5)
        yield Row(name, own_ms, "the same over a kept ssh", kept_ms, 1.5)

    def clean(self) -> Iterator[Row]:
        """Time the deletion of an array's directories and copies from a distant laptop."""
        lab, laptop, tasks = self._lab, Interface.LAPTOP, _scaled(CLEANED_TASKS, self._scale)
        job = lab.script("finished --array 1-$TASKS --mem 200 echo done", {"TASKS": tasks}, laptop)
        lab.script(until_loop(f"test $(flurm clean -n {job} | grep -c '(copy)') = {tasks}"))
        lab.meter.counter.settle(timeout_s=60, window_s=1)
        with lab.move_laptop_away():
            operation = Op(f"flurm clean {job}", f"has 'deleted {tasks:,} directories'")
            cost = lab.measure_once(Case(laptop, operation), {})
        yield Row(f"flurm clean, {tasks:,} tasks", cost.cpu_ms, "budget", MAX_CLEAN_MS, 1)
        yield Row(f"wall time of flurm clean, {tasks:,} tasks", cost.wall_ms, "budget", MAX_CLEAN_MS, 1)

    def srun(self) -> Iterator[Row]:
        """Time `srun true`."""
        yield Row("srun true", self._best_ms(Op("srun --chdir /tmp true", ":")), "Slurm", self._slurm_ms["srun"], 2)

    def array(self) -> Iterator[Row]:
        """Time an array's tasks without and with a snapshot of one file."""
        shell, tasks = self._lab.shell(Interface.HOST), _scaled(ARRAY_TASKS, self._scale)
        plain_ms, synced_ms = (
            _time_task_ms(self._lab.meter, shell, f"flurm wait $(flurm submit --parsable {sync} {_ARRAY} true)", tasks)
            for sync in ("--no-sync", "--sync")
        )
        yield Row(f"an array task, of {tasks}", plain_ms, "Slurm", self._slurm_ms["array"], 0.8)
        yield Row("an array task with a one-file snapshot", synced_ms, "without", plain_ms, 1.7)

    def snapshot(self) -> Iterator[Row]:
        """Compare the upload of a new project from the laptop with rsync, and see whether it delays other users."""
        lab, laptop = self._lab, Interface.LAPTOP
        own_ms, rsync_ms = [], []
        for _ in range(SNAPSHOT_RUNS):
            project = self._write_project()
            own_ms.append(self._best_ms(Op(f"cd {project}; {_SUBMIT}", "queued"), laptop, runs=1))
            rsync_ms.append(self._best_ms(Op(f"rsync -az {project}/ ~/tmp", "files 1"), laptop, runs=1))
        name = f"the first snapshot of {SNAPSHOT_BYTES * self._scale / 2**20:g} MiB"
        yield Row(name, min(own_ms), "rsync -az to a local directory", min(rsync_ms), 1.5)

        def time_job_ms() -> float:
            return lab.session(lab.controller, "bob").run("cd; flurm run true").wall_s * 1e3

        idle_ms, busy_ms = [time_job_ms() for _ in range(RUNS)], []
        with ThreadPoolExecutor(1) as pool:
            upload = pool.submit(lab.script, f"cd {self._write_project()}; {_SUBMIT}", None, laptop)
            while not (busy_ms and upload.done()):
                busy_ms.append(time_job_ms())
        lab.script(f"scancel {upload.result()}")
        yield Row("wall time of another user's job meanwhile", median(busy_ms), "idle", median(idle_ms), 2)

    def environment(self) -> Iterator[Row]:
        """Compare a job from an edited package, whose dependencies are on the node, with one without an environment."""
        lab, laptop, wheels = self._lab, Interface.LAPTOP, self._lab.directory / "dependencies"
        names = [f"package{number}" for number in range(DEPENDENCIES)]
        for name in names:
            write_wheel(wheels, name, "1")
        create = 'mkdir -p ~/edited/src/model; cd ~/edited; touch src/model/__init__.py; echo "$TOML" > pyproject.toml'
        toml = pyproject(wheels, *names, extra=UV_BUILD)
        lab.script(f"{create}; uv lock; flurm run -w node1 package0 1", {"TOML": toml}, laptop)

        def time_start_ms(options: str) -> float:
            edit = "cd ~/edited; echo A = $RANDOM > src/model/__init__.py"
            output = lab.script(f"{edit}; date +%s%N; flurm run -w node1 {options} date +%s%N", None, laptop)
            submitted_ns, started_ns = map(int, output.split())
            return (started_ns - submitted_ns) / 1e6

        pairs = [(time_start_ms(""), time_start_ms("--no-venv")) for _ in range(2 * RUNS)]
        own_ms, plain_ms = map(median, zip(*pairs, strict=True))
        target = round(1 + MAX_ENVIRONMENT_DELAY_MS / plain_ms, 1)
        yield Row("wall time until a job with an environment starts", own_ms, "--no-venv", plain_ms, target)

    def large(self) -> Iterator[Row]:
        """Compare the transfers of one large file with rsync."""
        size = round(transfers.LARGE_BYTES * self._scale)
        return self._compare_transfers(f"{size >> 20:,} MiB", f"BYTES={size} write_bytes sent")

    def many(self) -> Iterator[Row]:
        """Compare the transfers of many small files with rsync."""
        count = _scaled(transfers.MANY_FILES, self._scale)
        make = f"for part in $(seq 20); do FILES={count // 20} write_files sent/$part; done"
        return self._compare_transfers(f"{count:,} files", make)

    def _compare_transfers(self, what: str, make: str) -> Iterator[Row]:
        for command, own, rsync in transfers.compare_transfers(self._lab, make):
            name, target = f"flurm {command}, {what}", 1.5 if command == "data put" else 1
            yield Row(name, own.cpu_ms, "rsync over ssh", rsync.cpu_ms, target)
            yield Row(
                f"  wall time, with {own.round_trips} round trips", own.wall_ms, "rsync over ssh", rsync.wall_ms, target
            )

    def quiet(self) -> Iterator[Row]:
        """Compare a running job whose many files do not change with one that has none."""
        count = _scaled(transfers.QUIET_FILES, self._scale)
        (few_ms, few_kb), (many_ms, many_kb) = (transfers.measure_quiet_job(self._lab, files) for files in (1, count))
        yield Row(f"a job with {count:,} quiet files, CPU ms per s", many_ms, "one file, plus 10", few_ms + 10, 1)
        yield Row("  kB sent per s", many_kb, "one file, plus 10", few_kb + 10, 1)

    def _write_project(self) -> Path:
        """Write a tree of new files that compress to about half their size."""
        root = self._lab.directory / f"project-{self._rng.getrandbits(32)}"
        for number in range(_scaled(SNAPSHOT_FILES, self._scale)):
            path = root / f"package{number % 20}" / f"module{number % 200}" / f"file{number}.py"
            path.parent.mkdir(parents=True, exist_ok=True)
            path.write_text(self._rng.randbytes(SNAPSHOT_BYTES // SNAPSHOT_FILES // 2).hex())
        return root

    def listing(self) -> Iterator[Row]:
        """Time `squeue` on a long queue of held jobs, which are root's because no other user may have so many."""
        self._lab.hold_jobs(jobs := _scaled(LISTED_JOBS, self._scale), "root")
        self._lab.meter.counter.settle(timeout_s=60, window_s=1)
        own_ms = self._best_ms(Op("squeue", f"lines {jobs}"), runs=LISTING_RUNS)
        yield Row(f"squeue, {jobs:,} jobs", own_ms, "Slurm", self._slurm_ms["listing"], 1.5)


def _time_task_ms(meter: Meter, shell: Session, command: str, tasks: int, delay_s: float = COPY_DELAY_S) -> float:
    """Return the CPU time that one more task adds to an array, including what the daemons do after its end."""

    def time_array_ms(variables: Variables) -> float:
        before_ms = meter.counter.read_ms()
        shell.run(command, variables)
        time.sleep(delay_s)
        return meter.counter.settle(timeout_s=60, window_s=0.5) - before_ms

    shell.run(command, {"TASKS": 2})
    fixed_ms = time_array_ms({"TASKS": 2})
    return (time_array_ms({"TASKS": tasks}) - fixed_ms) / (tasks - 2)
