"""A cluster with SPANK plugins: Slurm's daemons or FLURM's, the clients of one release, and two nodes."""

from __future__ import annotations

import os
import subprocess
import sys
import tempfile
from pathlib import Path

import flurm
from tests.slurm import roots
from tests.slurm.flurm_cluster import PROGRAMS, start_flurm
from tests.slurm.real_slurmd import start_real_slurmd
from tests.slurm.sandbox import CLUSTER_DIR, Sandbox
from tests.slurm.slurm_conf import slurm_conf

PROBE = Path(__file__).with_name("probe.c")
NOTES = f"{CLUSTER_DIR}/notes"
NODES = ("n1", "n2")
PATIENCE_S = 90
STACK = f"required probe.so {NOTES}\n"
AROUND = f'#!/bin/sh\necho "$SLURM_SCRIPT_CONTEXT" $(env | grep ^SPANK_ | sort) >> {NOTES}\n'
CONF = (
    f"PluginDir={next(Path('/usr/lib').glob('*/slurm-wlm'), '')}:{CLUSTER_DIR}",
    f"Prolog={CLUSTER_DIR}/around",
    f"Epilog={CLUSTER_DIR}/around",
)


def build(source: Path, target: Path, release: str = "22.05") -> Path:
    """A plugin, made with the header of Debian's libslurm-dev of that release."""
    root = Path("/") if release == "22.05" else roots.BY_RELEASE[release].directory()
    with tempfile.TemporaryDirectory() as headers:
        Path(headers, "slurm").symlink_to(root / "usr/include/slurm")
        subprocess.run(["cc", "-shared", "-fPIC", f"-I{headers}", source, "-o", target], check=True)
    return target


class Site(Sandbox):
    """`controller` is slurmctld or flurm, `daemon` slurmd or flurmd."""

    def __init__(self, release: str, controller: str, daemon: str, stack: str = STACK, conf: tuple = CONF) -> None:
        self.foreign = release != "22.05"
        super().__init__(roots.BY_RELEASE[release].ensure() if self.foreign else None)
        try:
            build(PROBE, self.outside(f"{CLUSTER_DIR}/probe.so"), release)
            self.write(NOTES, "", mode=0o666)
            self.write(f"{CLUSTER_DIR}/around", AROUND, mode=0o755)
            self.write("/etc/slurm/plugstack.conf", stack)
            self._start(slurm_conf(more=conf), controller, daemon)
        except BaseException:
            self.close()
            raise

    def _start(self, conf: str, controller: str, daemon: str) -> None:
        self.write("/etc/slurm/slurm.conf", conf)
        if controller == "slurmctld":
            self.run(f"mkdir {CLUSTER_DIR}/state")
            self.spawn(["slurmctld", "-D"], f"{CLUSTER_DIR}/ctld.out.log", foreign=self.foreign)
            self.until("scontrol ping | grep -q UP")
        else:
            if self.foreign and daemon == "flurmd":
                self.borrow_clients()
            self.flurm = start_flurm(self, conf, nodes=NODES if daemon == "flurmd" else ())
        for node in NODES if daemon == "slurmd" else ():
            start_real_slurmd(self, node, conf, self.foreign)
        self.until("[ $(sinfo -h -p debug -t idle -o %D -n n1,n2 -r)0 = 20 ]")

    def say(self, command: str, user: str = "alice") -> str:
        """What a command prints, and its exit status where that is not 0."""
        done = self.run(f"exec 2>&1; {command}", user, foreign=self.foreign, timeout_s=PATIENCE_S)
        return done.stdout + (f"exit {done.exit}\n" if done.exit else "")

    def with_own_commands(self) -> None:
        """Have srun, sbatch and salloc be FLURM's from now on, in the jobs of flurmd too."""
        self.open_to_others(PROGRAMS / "flurm", Path(os.__file__), Path(flurm.__file__), Path(sys.executable).resolve())
        for name in ("srun", "sbatch", "salloc"):
            self.write(f"/run/{name}", f'#!/bin/sh\nexec {PROGRAMS}/flurm {name} "$@"\n', mode=0o755)
            self.run(f"mount --bind /run/{name} /usr/bin/{name}")

    def batch(self, words: str, before: str = "") -> str:
        """Run a batch job on n1, until nothing of it is left there: its output."""
        job = self.say(f"rm -f out; {before} sbatch --parsable -w n1 -o out {words}").strip()
        assert job.isdecimal(), job
        self.until(f"scontrol -o show job {job} | grep -qE 'JobState=(COMPLETED|FAILED)|PENDING.*Restarts=1'")
        self.settle()
        return self.read("/mnt/alice/out")

    def settle(self) -> None:
        """Wait until nothing runs or ends any more."""
        self.until('[ -z "$(squeue -h -t r,cg)$(sinfo -h -t completing -o %N)" ]')

    def aftermath(self) -> str:
        """What has become of the last job and of n1; then the one is gone and the other idle."""
        self.settle()
        job = self.say("scontrol -o show job | sort | tail -1 | grep -oE 'JobState=[A-Z]*|Restarts=[0-9]*' | xargs")
        node = self.say("sinfo -h -p debug -n n1 -o '%E'")
        self.say("scancel -u alice; scontrol update nodename=n1 state=resume", "root")
        self.until("sinfo -h -p debug -n n1 -o %T | grep -qx idle")
        return f"{job.strip()} {node.strip()}"

    def until(self, condition: str) -> None:
        """Wait for a command of root's to succeed."""
        done = self.run(f"until {condition}; do sleep 0.1; done", foreign=self.foreign, timeout_s=PATIENCE_S)
        assert done.exit == 0, f"{condition}\n{self.run(f'tail -n 20 {CLUSTER_DIR}/*.log').stdout}"

    def notes(self) -> list[str]:
        """What has been noted since this was last asked."""
        lines = self.read(NOTES).splitlines()
        self.outside(NOTES).write_text("")
        return lines
