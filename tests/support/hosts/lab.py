"""A joined cluster with default settings, stand-in GPUs and no Slurm installed."""

from tests.support.hosts.network import TIMEOUT_S, Host, Network

_GPUS = r"""
mount -t tmpfs -o mode=755 tmpfs /proc/driver
mkdir /run/dev && cp -a /dev/{null,zero,random,urandom,tty,full,fd,stdin,stdout,stderr} /run/dev
mkdir -m 1777 /run/dev/shm && mount --rbind /run/dev /dev && mount -t tmpfs tmpfs /dev/shm
for n in $(seq 0 %d); do
    mknod -m 666 /dev/nvidia$n c 1 3
    mkdir -p /proc/driver/nvidia/gpus/0000:1$n:00.0
    printf 'Model: NVIDIA Test\nDevice Minor: %%s\n' $n > /proc/driver/nvidia/gpus/0000:1$n:00.0/information
done
"""


class Lab:
    """The controller `ctl`, and the nodes that `add_node` joins to it."""

    def __init__(self, network: Network) -> None:
        self._network, self.controller = network, network.add("ctl")
        self._join = self.controller.init().node

    def add_node(self, name: str, *, cpus: int, memory_mib: int, gpus: int = 0, threads: int = 1) -> Host:
        """Join a node that claims to have this hardware."""
        node = self._network.add(name)
        hardware = f"cpus = {cpus}\nsockets = 1\ncores_per_socket = {cpus // threads}\nthreads_per_core = {threads}"
        node.check(
            f"mkdir /etc/flurm; echo '[flurm.slurmd]\n{hardware}\nmemory = {memory_mib}' > /etc/flurm/flurm.toml"
        )
        node.check(f"{_GPUS % (gpus - 1) if gpus else ''}{self._join}")
        return node

    def run_batch(self, script: str, options: str = "") -> str:
        """Run a batch script as alice, and return its output. The job must complete."""
        self.controller.path("/mnt/alice/job.sh").write_text(script if script[:2] == "#!" else f"#!/bin/bash\n{script}")
        submit = f"timeout {TIMEOUT_S - 10} sbatch --wait --output job.out {options} job.sh"
        result = self.controller.run(f"rm -f job.out; {submit}", "alice")
        output = self.controller.run("cat job.out; scancel --me", "alice").stdout
        assert result.exit == 0, result.stderr + output
        return output
