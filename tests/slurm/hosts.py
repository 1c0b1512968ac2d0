"""Further machines in a sandbox: each has a name, an address on a bridge, and folders that no other one sees."""

from __future__ import annotations

from tests.slurm.sandbox import CLUSTER_DIR, Sandbox


def add_bridge(sandbox: Sandbox, address: str) -> None:
    """The network of the machines, on which the sandbox itself has this address."""
    # Without a hardware address of its own it takes that of a new machine, and the others miss it for a while.
    _do(sandbox, "ip link add bridge address 02:00:00:00:00:01 type bridge")
    _do(sandbox, f"ip address add {address}/24 dev bridge && ip link set bridge up")


def add_host(sandbox: Sandbox, name: str, address: str, *own: str) -> str:
    """A machine; the words before a command that run it there."""
    holder = f"{CLUSTER_DIR}/{name}.holder"
    mounts = "".join(f"mkdir -p {each} && mount -t tmpfs tmpfs {each} && " for each in own)
    make = f"hostname {name} && {mounts} echo $$ >{holder}.new && mv {holder}.new {holder} && exec sleep infinity"
    sandbox.spawn(["unshare", "--uts", "--mount", "--net", "bash", "-c", make], f"{holder}.log")
    wire = f"ip link add {name} master bridge type veth peer name eth0 netns $(cat {holder}) && ip link set {name} up"
    _do(sandbox, f"until [ -s {holder} ]; do sleep 0.02; done; {wire}")
    enter = f"nsenter --target $(cat {holder}) --uts --mount --net"
    _do(sandbox, f"{enter} sh -c 'ip address add {address}/24 dev eth0 && ip link set eth0 up && ip link set lo up'")
    return enter


def _do(sandbox: Sandbox, command: str) -> None:
    done = sandbox.run(command)
    assert done.exit == 0, done
