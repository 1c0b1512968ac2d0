"""A two-node cluster with SPANK plugins, Slurm's or FLURM's daemons and the clients of one release."""

import os
import subprocess
import sys
import tempfile
from pathlib import Path

import flurm
from tests.support.slurm import chroots
from tests.support.slurm.flurm_cluster import PROGRAMS, start_flurm
from tests.support.slurm.real_slurmd import start_real_slurmd
from tests.support.slurm.sandbox import CLUSTER_DIR, Sandbox
from tests.support.slurm.slurm_conf import slurm_conf
from tests.support.waiting import until_loop

PROBE_SOURCE = Path(__file__).with_name("probe.c")
PROBE_LOG = f"{CLUSTER_DIR}/notes"
NODES = ("n1", "n2")
TIMEOUT_S = 90
PLUGSTACK_CONF = f"required probe.so {PROBE_LOG}\n"
PROLOG_EPILOG_SCRIPT = f'#!/bin/sh\necho "$SLURM_SCRIPT_CONTEXT" $(env | grep ^SPANK_ | sort) >> {PROBE_LOG}\n'
CONF = (
    f"PluginDir={next(Path('/usr/lib').glob('*/slurm-wlm'), '')}:{CLUSTER_DIR}",
    f"Prolog={CLUSTER_DIR}/around",
    f"Epilog={CLUSTER_DIR}/around",
)


def build_plugin(source: Path, target: Path, release: str = "22.05") -> Path:
    """Compile a SPANK plugin against the release's libslurm-dev headers and return `target`."""
    root = Path("/") if release == "22.05" else chroots.BY_RELEASE[release].directory()
    with tempfile.TemporaryDirectory() as headers:
        Path(headers, "slurm").symlink_to(root / "usr/include/slurm")
        subprocess.run(["cc", "-shared", "-fPIC", f"-I{headers}", source, "-o", target], check=True)
    return target


class SpankCluster(Sandbox):
    """A sandboxed cluster that loads the probe plugin.

    `controller` is "slurmctld" or "flurm"; `daemon` is "slurmd" or "flurmd".
    """

    def __init__(
        self, release: str, controller: str, daemon: str, stack: str = PLUGSTACK_CONF, conf: tuple = CONF
    ) -> None:
        self.foreign = release != "22.05"
        super().__init__(chroots.BY_RELEASE[release].ensure() if self.foreign else None)
        try:
            build_plugin(PROBE_SOURCE, self.host_path(f"{CLUSTER_DIR}/probe.so"), release)
            self.write(PROBE_LOG, "", mode=0o666)
            self.write(f"{CLUSTER_DIR}/around", PROLOG_EPILOG_SCRIPT, mode=0o755)
            self.write("/etc/slurm/plugstack.conf", stack)
            self._start(slurm_conf(extra_lines=conf), controller, daemon)
        except BaseException:
            self.close()
            raise

    def _start(self, conf: str, controller: str, daemon: str) -> None:
        self.write("/etc/slurm/slurm.conf", conf)
        if controller == "slurmctld":
            self.run(f"mkdir {CLUSTER_DIR}/state")
            self.spawn(["slurmctld", "-D"], f"{CLUSTER_DIR}/ctld.out.log", foreign=self.foreign)
            self.wait_until("scontrol ping | grep -q UP")
        else:
            if self.foreign and daemon == "flurmd":
                self.use_foreign_clients()
            self.flurm = start_flurm(self, conf, nodes=NODES if daemon == "flurmd" else ())
        for node in NODES if daemon == "slurmd" else ():
            start_real_slurmd(self, node, conf, self.foreign)
        self.wait_until("[ $(sinfo -h -p debug -t idle -o %D -n n1,n2 -r)0 = 20 ]")

    def get_output(self, command: str, user: str = "alice") -> str:
        """Run a command and return its stdout and stderr, followed by its exit status if that is not 0."""
        result = self.run(f"exec 2>&1; {command}", user, foreign=self.foreign, timeout_s=TIMEOUT_S)
        return result.stdout + (f"exit {result.exit}\n" if result.exit else "")

    def use_flurm_commands(self) -> None:
        """Replace srun, sbatch and salloc with FLURM's, including in flurmd's jobs."""
        self.expose_paths(PROGRAMS / "flurm", Path(os.__file__), Path(flurm.__file__), Path(sys.executable).resolve())
        for name in ("srun", "sbatch", "salloc"):
            self.write(f"/run/{name}", f'#!/bin/sh\nexec {PROGRAMS}/flurm {name} "$@"\n', mode=0o755)
            self.run(f"mount --bind /run/{name} /usr/bin/{name}")

    def run_batch_job(self, args: str, env_prefix: str = "") -> str:
        """Run a batch job on n1, wait until the node has cleaned up and return the job's output."""
        job = self.get_output(f"rm -f out; {env_prefix} sbatch --parsable -w n1 -o out {args}").strip()
        assert job.isdecimal(), job
        self.wait_until(f"scontrol -o show job {job} | grep -qE 'JobState=(COMPLETED|FAILED)|PENDING.*Restarts=1'")
        self.wait_until_idle()
        return self.read("/mnt/alice/out")

    def wait_until_idle(self) -> None:
        """Wait until no job is running or completing."""
        self.wait_until('[ -z "$(squeue -h -t r,cg)$(sinfo -h -t completing -o %N)" ]')

    def summarise_and_reset(self) -> str:
        """Return the last job's state and restart count and n1's reason, then cancel the jobs and resume n1."""
        self.wait_until_idle()
        job = self.get_output(
            "scontrol -o show job | sort | tail -1 | grep -oE 'JobState=[A-Z]*|Restarts=[0-9]*' | xargs"
        )
        node = self.get_output("sinfo -h -p debug -n n1 -o '%E'")
        self.get_output("scancel -u alice; scontrol update nodename=n1 state=resume", "root")
        self.wait_until("sinfo -h -p debug -n n1 -o %T | grep -qx idle")
        return f"{job.strip()} {node.strip()}"

    def wait_until(self, condition: str) -> None:
        """Repeat a shell command as root until it succeeds."""
        result = self.run(until_loop(condition), foreign=self.foreign, timeout_s=TIMEOUT_S)
        assert result.exit == 0, f"{condition}\n{self.run(f'tail -n 20 {CLUSTER_DIR}/*.log').stdout}"

    def take_probe_log(self) -> list[str]:
        """Return the lines logged by the plugin and scripts since the last call, and clear the log."""
        lines = self.read(PROBE_LOG).splitlines()
        self.host_path(PROBE_LOG).write_text("")
        return lines
