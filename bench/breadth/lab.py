"""The benchmark's cluster and its inputs.

One controller, two nodes with two simulated GPUs each, and a laptop have their own namespaces and share no files. They
are joined with default settings, and keep their state and homes on a real disk. Alice works on the controller's host
and on the laptop. One long job occupies node2, and the queue waits for that node, so all other jobs run on node1.
"""

import contextlib
import functools
import shlex
import sqlite3
import tempfile
import time
from collections.abc import Iterator
from pathlib import Path

from bench.breadth.meter import Cost, CpuCounter, Meter, Session, Variables
from bench.breadth.operation import Case, Interface, Size, Sizes
from bench.breadth.slow_link import Traffic, delay_link
from protocol.gateway import DEFAULT_PORT
from tests.support.hosts.laptop import USER, add_laptop, log_in
from tests.support.hosts.network import TIMEOUT_S, Host, Network
from tests.support.hosts.separate_homes import SeparateHomes
from tests.support.hosts.sessions import find_openssh, show_openssh
from tests.support.venvs import UV_BUILD, pyproject, write_wheel
from tests.support.waiting import until_loop

MAX_RUNS, REPEAT_WITHIN_S, LONG_RUN_CPU_MS = 3, 0.4, 1500
SIMILAR = 1.25
"""A run that costs at most this many times as much as with a smaller input needs no confirmation."""
WAITING_SHARE = 0.1
"""The share of the queue that waits for resources, with various requests. The rest is held, and quicker to submit."""
FIRST_COPIED_JOB_ID, HISTORY_SPAN_S = 10_000_000, 5 * 86400
WEB_URL = "http://localhost:9090"
_CHECKS = Path(__file__).with_name("checks.sh")
_CURL = "curl --silent --show-error --fail-with-body"
_CURL_OPTIONS = {
    Interface.REST: '-H "X-SLURM-USER-TOKEN: $TOKEN" -H "Content-Type: application/json"',
    Interface.WEB: f"-b ~/cookies -H 'Origin: {WEB_URL}' -w '%{{redirect_url}}'",
}
_SUBMIT_WAITING = """
for number in range(COUNT):
    job = flurm.submit("true", name=f"train-{number}", nodelist="node2", gpus=1, time=10 + number % 50)
print(job.id)
"""
_WRITE_RESULTS = f". {_CHECKS}; write_files many; write_bytes .; yes a line of output, as a training run prints it"
_WRITE_CURVES = """seq -f '{"step": %.0f, "loss": 0.5, "accuracy": 0.25}' $((BYTES / 50)) > metrics.jsonl"""
_SWEEP = """flurm sweep --parsable --mem 100 --grid seed=$(seq -s, $TASKS) \
    sh -c 'echo seed $0; echo "{\\"loss\\": 0.5}" | tee metrics.jsonl > metrics.json' {seed}"""


class Lab:
    """A running cluster with a session for each interface."""

    def __init__(self, network: Network, counter: CpuCounter, directory: Path, load_program: Path) -> None:
        """Start the cluster. `load_program` is the compiled load generator."""
        self.directory, self._load_program = directory, load_program
        self._cluster = SeparateHomes(network, controllers=1, disk=directory, gpus=2)
        self.controller, self.first_node = self._cluster.controllers[0], self._cluster.nodes[0]
        for node in self._cluster.nodes:
            node.check(show_openssh(find_openssh()))
        self.controller.check("flurm remote enable")
        self.laptop = add_laptop(network)
        log_in(self.laptop, self.controller, "alice")
        self.meter = Meter(counter, network.sandbox)
        self._sessions: dict[tuple[Host, str, str], Session] = {}
        self._traffic = Traffic()
        self._filled = dict.fromkeys(Size, 0)
        self._variables: dict[str, object] = {}
        for host, user in (*((host, "alice") for host in (self.controller, *self._cluster.nodes)), (self.laptop, USER)):
            host.check("mkdir project; echo 'print(1)' > project/train.py", user)

    @classmethod
    @contextlib.contextmanager
    def start(cls, counter: CpuCounter, directory: Path, load_program: Path, checkout: Path) -> Iterator[Lab]:
        """Run a cluster in a new subdirectory, with the FLURM of `checkout`, which has a .venv."""
        (directory := Path(tempfile.mkdtemp(dir=directory))).chmod(0o755)
        network = Network(directory, checkout, find_openssh(), has_slurm=False, programs=checkout / ".venv" / "bin")
        with contextlib.ExitStack() as stack:
            stack.enter_context(network.sandbox)
            lab = cls(network, counter, directory, load_program)
            stack.callback(lab.close_sessions)
            yield lab

    @contextlib.contextmanager
    def move_laptop_away(self) -> Iterator[Traffic]:
        """Put a delay between the laptop and the gateway, and yield the link's totals."""
        with delay_link(self.laptop, self.controller, DEFAULT_PORT) as self._traffic:
            self.laptop.run(f"ss --kill dport = {DEFAULT_PORT}")  # A kept connection would avoid the delay.
            yield self._traffic

    def close_sessions(self) -> None:
        """End the shells and interpreters."""
        for session in self._sessions.values():
            session.close()

    def session(self, host: Host, user: str, language: str = "shell") -> Session:
        """Return a user's shell or Python interpreter, which starts on first use."""
        if (key := (host, user, language)) not in self._sessions:
            self._sessions[key] = Session(functools.partial(host.argv, user=user), language)
        return self._sessions[key]

    def shell(self, interface: Interface) -> Session:
        """Return the shell of the user of an interface."""
        return self.session(*self._login_of(interface))

    def _login_of(self, interface: Interface) -> tuple[Host, str]:
        if interface in (Interface.LAPTOP, Interface.LAPTOP_PYTHON):
            return self.laptop, USER
        return self.controller, "root" if interface is Interface.ADMIN else "alice"

    def script(self, code: str, variables: Variables | None = None, interface: Interface = Interface.HOST) -> str:
        """Run shell commands with the functions of checks.sh, and return the end of their output."""
        return self.shell(interface).run(f". {_CHECKS}\n{code}", variables).stdout

    def measure(self, case: Case, variables: Variables, earlier: Cost | None) -> Cost:
        """Run and check an operation, and repeat it if it is quick. Raises `BenchError` if it fails.

        `earlier` is its cost with a smaller input.
        """
        deadline_s = time.monotonic() + REPEAT_WITHIN_S
        runs = [self.measure_once(case, variables)]
        # The first run may have started a process or imported a module.
        if (SIMILAR * earlier.cpu_ms if earlier else 0) < runs[0].cpu_ms < LONG_RUN_CPU_MS:
            runs.append(self.measure_once(case, variables))
        while len(runs) < MAX_RUNS and time.monotonic() < deadline_s:
            runs.append(self.measure_once(case, variables))
        return Cost.best_of(runs)

    def measure_once(self, case: Case, variables: Variables) -> Cost:
        """Prepare, run and check an operation. Raises `BenchError` if it fails."""
        interface, operation = case
        new = self.script(f"rm -rf ~/tmp; mkdir ~/tmp; {operation.prepare}", variables, interface)
        variables = {**variables, "NEW": new}
        is_python = interface in (Interface.PYTHON, Interface.LAPTOP_PYTHON)
        session = self.session(*self._login_of(interface), "python" if is_python else "shell")
        code = _to_curl(interface, operation.code) if interface in _CURL_OPTIONS else operation.code
        trips_before = self._traffic.round_trips
        cost = self.meter.measure(session, code, variables)
        cost = cost._replace(round_trips=self._traffic.round_trips - trips_before)
        self.script(operation.check, variables, interface)
        return cost

    def open_for_work(self) -> None:
        """Occupy node2, log in to REST and the web UI, and give the laptop a project with a Python environment."""
        wheels = self.directory / "wheels"
        write_wheel(wheels, "tool", "1")
        self.script(
            "mkdir -p ~/model/src/model; cd ~/model; touch src/model/__init__.py\n"
            'echo "$TOML" > pyproject.toml; uv lock',
            {"TOML": pyproject(wheels, "tool", extra=UV_BUILD)},
            Interface.LAPTOP,
        )
        self.script(f"{_CURL} -c ~/cookies -H 'Origin: {WEB_URL}' -d local=1 {WEB_URL}/login")
        running = self.script("flurm submit --parsable -J running -w node2 --exclusive --gpus 2 -t 1-0 sleep 1d")
        self._variables = {
            "RUNNING": int(running),
            "TOKEN": self.script("scontrol token lifespan=7200").removeprefix("SLURM_JWT="),
            "WHEELS": str(wheels),
        }

    def grow(self, sizes: Sizes, cases: list[Case]) -> Variables:
        """Create inputs of these sizes, and return the variables with which the cases refer to them.

        Besides the sizes, they are the IDs of alice's jobs:

        - RUNNING, PENDING (the last in the queue), DONE and FAILED.
        - ARRAY, a finished sweep whose tasks each have a line of output, a metrics.json and a metrics.jsonl.
        - CURVES, a finished job named `curves` with a metrics.jsonl of about BYTES.
        - BIG, a finished job with BYTES of output, a `file` of that size, and FILES files in `many`.

        The data sets files-$FILES and bytes-$BYTES exist too, and the laptop has the directory ~/files-$FILES.
        """
        variables = self._variables | {size.name: count for size, count in sizes.items()}
        if any("ARRAY" in "".join(map(str, case.operation)) for case in cases):  # It takes longest.
            script = f"job=$({_SWEEP}); flurm wait $job > /dev/null; echo $job"
            variables["ARRAY"] = int(self.script(script, variables))
        for name, script in {
            "BIG": f"finished bash -c '{_WRITE_RESULTS} | head -c $BYTES'",
            "CURVES": f"finished -J curves {shlex.quote(_WRITE_CURVES.replace('BYTES', str(sizes[Size.BYTES])))}",
            "DONE": "finished echo finished",
            "FAILED": "job=$(flurm submit --parsable --sync sh -c 'exit 3'); ! flurm wait $job > /dev/null; echo $job",
        }.items():
            variables[name] = int(self.script(script, variables))
        self.script(
            "rm -rf ~/tmp; write_files ~/files-$FILES; flurm data put files-$FILES ~/files-$FILES; "
            "write_bytes ~/tmp; flurm data put bytes-$BYTES ~/tmp",
            variables,
            Interface.LAPTOP,
        )
        self.script(until_loop("flurm show $BIG | grep JobDirCopy=node2"), variables)
        self.fill_history(variables["DONE"], sizes[Size.HISTORY])
        added = max(1, sizes[Size.QUEUE] - self._filled[Size.QUEUE])
        waiting = max(1, round(added * WAITING_SHARE))
        self.hold_jobs(added - waiting, "bob")
        python = self.session(self.controller, "alice", "python")
        variables["PENDING"] = int(python.run(_SUBMIT_WAITING, {"COUNT": waiting}).stdout)
        self._filled[Size.QUEUE] += added
        self.meter.counter.settle(timeout_s=60, window_s=1)
        return variables

    def hold_jobs(self, count: int, user: str) -> None:
        """Submit held jobs through libslurm, which is the quickest way."""
        if count:
            self.session(self.controller, user).run(f"{self._load_program} submit {count} 8")

    def fill_history(self, job_id: int, count: int) -> None:
        """Give the history `count` copies of a finished job's records, spread over the last days."""
        self.script(until_loop(f"sacct -n -X -j {job_id} | grep COMPLETED"))
        (path,) = (self.directory / self.controller.name / "lib").rglob("history.db")
        first, self._filled[Size.HISTORY] = self._filled[Size.HISTORY], count
        with contextlib.closing(sqlite3.connect(path, timeout=TIMEOUT_S)) as database, database:
            for table in ("flurm_jobs", "flurm_steps"):
                database.execute(f"delete from {table} where jobid >= ?", (FIRST_COPIED_JOB_ID + count,))
                _copy_rows(database, table, job_id, range(first, count))

    def power_off_first_node(self) -> None:
        """Let the copies of the jobs' files finish, and then take their node away."""
        self.meter.counter.settle(timeout_s=120, window_s=4)
        self._cluster.nodes[0].power_off()
        self.script("scontrol update node=node1 state=down reason=off", interface=Interface.ADMIN)


def _to_curl(interface: Interface, request: str) -> str:
    """Turn "METHOD PATH [BODY]" into a shell command."""
    method, path, *body = request.replace('"', '\\"').split(" ")
    data = f'-d "{body[0]}"' if body else ""
    return f'{_CURL} {_CURL_OPTIONS[interface]} -X {method} {data} "{WEB_URL}{path}"'


def _copy_rows(database: sqlite3.Connection, table: str, job_id: int, numbers: range) -> None:
    """Insert a job's rows again for each number, with another ID and earlier times."""
    columns = [row[1] for row in database.execute(f"pragma table_info({table})")]
    age_s = f"(3600 + number * 7919 % {HISTORY_SPAN_S})"
    changed = {name: f'"{name}" - {age_s}' for name in ("submit", "eligible", "start", "end")}
    changed["jobid"] = f"{FIRST_COPIED_JOB_ID} + number"
    values = ", ".join(changed.get(name, f'"{name}"') for name in columns)
    database.execute(
        f"with recursive numbers(number) as (select {numbers.start} union all select number + 1 from numbers limit ?) "
        f"insert into {table} select {values} from numbers, {table} where jobid = ?",
        (len(numbers), job_id),
    )
