"""A lab as its tutorial builds it: every machine runs jobs, and the voters place themselves.

with Network(has_slurm=False) as network:
    lab = Machines(network, "one", "two", "three")
    lab["two"].check("flurm srun -N3 hostname", "alice")
    lab["one"].power_off()
    lab.boot("one")
"""

import json
from collections.abc import Callable, Iterator

from tests.support.hosts.network import TIMEOUT_S, Host, Network
from tests.support.waiting import wait_until

_OWN_HOMES = """
for user in alice bob; do
    [ -d /var/lib/homes/$user ] || install -d -o $user -g $user /var/lib/homes/$user
    mount --bind /var/lib/homes/$user /mnt/$user
done
"""


class Machines:
    """Hosts with separate homes, set up with only `flurm init --with-node` and the first command that it prints."""

    def __init__(self, network: Network, *names: str, prepare: Callable[[Host], str | None] = lambda host: "") -> None:
        """Build the cluster. `prepare` runs after each boot, and may return a prefix for the `flurm` commands."""
        self.network, self._prepare = network, prepare
        self.hosts: dict[str, Host] = {}
        first, prefix = self._install(names[0])
        self.join = first.init("--with-node", prefix).node
        for name in names[1:]:
            self.add(name)

    def __getitem__(self, name: str) -> Host:
        return self.hosts[name]

    def __iter__(self) -> Iterator[Host]:
        return iter(list(self.hosts.values()))

    def _install(self, name: str) -> tuple[Host, str]:
        host = self.hosts[name] = self.network.add(name)
        return host, self._set_up(host)

    def _set_up(self, host: Host) -> str:
        prefix = self._prepare(host) or ""
        host.check(_OWN_HOMES)
        return prefix

    def add(self, name: str) -> str:
        """Join another machine, and return the output of the command."""
        host, prefix = self._install(name)
        return host.check(f"{prefix} {self.join}")

    def boot(self, name: str) -> None:
        """Boot a machine after `power_off`, and start its daemon as its unit would."""
        self[name].boot()
        self[name].check(f"{self._set_up(self[name])} flurm start")

    def tolerance(self, name: str) -> dict:
        """Return the `failures`, `voters` and `failed` of `flurm status` on a machine, or {} without a leader."""
        return json.loads(self[name].run("flurm status --json").stdout or "{}").get("tolerance") or {}

    def wait_for_voters(self, name: str, *voters: str) -> None:
        """Wait until a machine sees that exactly these voters exist, and that all of them work."""
        expected = {"failures": (len(voters) - 1) // 2, "voters": sorted(voters), "failed": []}
        wait_until(lambda: self.tolerance(name) == expected, TIMEOUT_S)

    def runs_controller(self, name: str) -> bool:
        """Return whether a machine has a controller process."""
        return self[name].run("pgrep -f 'flurm[.]cli[.]main foreground'").exit == 0
