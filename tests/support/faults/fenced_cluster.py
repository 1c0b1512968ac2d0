"""A cluster of three controllers whose two nodes can be cut off, and a job that logs when each run executes."""

from tests.support.faults.ha_cluster import BIN_DIR, NODES, PartitionableCluster
from tests.support.slurm.sandbox import CLUSTER_DIR

NAMESPACES = {"n1": "c4", "n2": "c5"}
WRITER = """#!/bin/bash
trap 'echo "${SLURM_RESTART_COUNT:-0} $$ TERM" >> $log; exit' TERM
log=writes.$SLURM_JOB_ID
while :; do echo "${SLURM_RESTART_COUNT:-0} $$ write" >> $log; sleep 0.2; done
"""


class FencedCluster(PartitionableCluster):
    """A `PartitionableCluster` in which each node has its own network namespace."""

    def _prepare(self) -> None:
        super()._prepare()
        conf = self.sandbox.read("/etc/slurm/slurm.conf")
        self.sandbox.write("/etc/slurm/slurm.conf", self._with_node_addresses(conf))
        self.sandbox.write(f"{CLUSTER_DIR}/writer", WRITER)

    def _render_config(self, name: str) -> str:
        return self._with_node_addresses(super()._render_config(name))

    def _with_node_addresses(self, text: str) -> str:
        for name in NODES:
            text = text.replace(self.node_address, self.addresses[NAMESPACES[name]], 1)
        return text

    def start_node(self, name: str) -> None:
        args = [str(BIN_DIR / "flurmd"), "--foreground", "--config", self.config_path(name)]
        prefix = self.command_prefix(NAMESPACES[name])
        self.daemons[name] = self.sandbox.spawn([*prefix, *args], f"{CLUSTER_DIR}/{name}.out.log")

    def set_link(self, name: str, state: str) -> None:
        """Set a node's network link "up" or "down"."""
        assert self.sandbox.run(f"ip link set v-{NAMESPACES[name]} {state}").exit == 0

    def submit(self, script: str, options: str = "") -> int:
        """Submit a fenced job with Slurm's sbatch."""
        self.sandbox.write(f"{CLUSTER_DIR}/job", f"#!/bin/bash\n#FLURM --fence\n{script}\n")
        result = self.sandbox.run(f"sbatch --parsable -D {CLUSTER_DIR} --mem=100 {options} {CLUSTER_DIR}/job")
        assert result.exit == 0, result
        return int(result.stdout)

    def start_writers(self, nodes: int = 1) -> int:
        """Start a job with a writer in a session of its own and one in an srun task on each node."""
        job_id = self.submit("setsid -f bash writer\nsrun bash writer", f"-N{nodes} -t10")
        self.wait_until("all writers write", lambda: len(self.writers(job_id, 0)) == nodes + 1)
        return job_id

    def writes(self, job_id: int) -> list[tuple[int, int, str]]:
        """Return the run, PID and event of each line that a job has written, in order."""
        path = self.sandbox.host_path(f"{CLUSTER_DIR}/writes.{job_id}")
        lines = path.read_text().split("\n")[:-1] if path.exists() else []
        return [(int(run), int(pid), event) for run, pid, event in map(str.split, lines)]

    def writers(self, job_id: int, run: int) -> set[int]:
        """Return the PIDs of a run's writers."""
        return {pid for number, pid, _ in self.writes(job_id) if number == run}

    def process_states(self, job_id: int, run: int) -> set[str]:
        """Return the states, such as "T" for stopped, of a run's writers that are still alive."""
        paths = " ".join(f"/proc/{pid}/stat" for pid in self.writers(job_id, run))
        return set(self.command(f"cut -d' ' -f3 {paths}").split()) - {"Z"}

    def field(self, job_id: int, name: str) -> str:
        """Return one of squeue's fields for a job."""
        return self.command(f"SLURM_TIME_FORMAT=%s squeue -h -t all -j {job_id} -O {name}")
