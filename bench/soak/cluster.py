"""The cluster of the soak test: three controllers and two flurmd nodes in one sandbox."""

import subprocess
from pathlib import Path

import psutil

from bench.clusters import SLURM_CONF_PATH
from bench.load import BenchError
from bench.members import ControllerCluster

NODE_PORTS = {"n1": 17001, "n2": 17002}
NODE_CPUS, NODE_MEMORY_MIB = 8, 8000


class SoakCluster(ControllerCluster):
    """Three controllers and two nodes, whose clients use the accounting of the controllers."""

    nodes_toml = "".join(
        f'[[flurm.nodes]]\nname = "{name}"\naddress = "127.0.0.1"\nport = {port}\n'
        f"cpus = {NODE_CPUS}\nmemory = {NODE_MEMORY_MIB}\n"
        for name, port in NODE_PORTS.items()
    )

    def __init__(self, directory: Path) -> None:
        """Start the cluster with its state in `directory`, and wait until the nodes are idle."""
        self._wrappers: dict[str, subprocess.Popen[bytes]] = {}
        super().__init__(directory, load_program=Path(), count=3)

    def start_controller(self, name: str) -> subprocess.Popen[bytes]:
        """Start one controller and return its wrapper process."""
        self._wrappers[name] = super().start_controller(name)
        return self._wrappers[name]

    def start(self) -> subprocess.Popen[bytes]:
        """Start the controllers and the nodes, and make c1 the leader."""
        first = super().start()
        self.sandbox.write(SLURM_CONF_PATH, self.run_flurm_on("client-config"))
        for name, port in NODE_PORTS.items():
            argv = [*self._checkout.flurm_argv[:-1], "flurm.cli.flurmd", "-D", "--config", self._config_path("c1")]
            argv += ["-N", name, "--port", str(port), "--spool-dir", f"{self.directory}/{name}"]
            argv += ["--cpus", str(NODE_CPUS), "--memory", str(NODE_MEMORY_MIB)]
            self._wrappers[name] = self.sandbox.spawn(argv, f"{self.directory}/{name}.out.log")
        self.wait_until("the nodes to be idle", lambda: self.run("sinfo -h -o %T").stdout.split() == ["idle"])
        self.transfer_leadership("c1")
        return first

    def find_daemons(self) -> dict[str, psutil.Process]:
        """Return the process of each controller and node daemon, or raise `BenchError` if one has exited."""
        return {
            name: psutil.Process(self.find_pid(wrapper, self._program_of(name)))
            for name, wrapper in self._wrappers.items()
        }

    def count_history(self) -> tuple[int, int]:
        """Return the numbers of jobs and of srun steps in the accounting history."""
        result = self.run("sacct -a -n -P -S 2020-01-01 -o JobIDRaw", timeout_s=300)
        if result.exit:
            raise BenchError(f"sacct failed: {result.stderr}")
        steps = [row.partition(".")[2] for row in result.stdout.split()]
        return steps.count(""), sum(map(str.isdigit, steps))

    def _program_of(self, name: str) -> str:
        return "flurm.cli.flurmd" if name in NODE_PORTS else self.program
