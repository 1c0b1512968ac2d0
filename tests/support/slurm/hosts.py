"""Extra hosts inside a sandbox, each with a host name, an address on a bridge and private directories."""

from tests.support.slurm.sandbox import CLUSTER_DIR, Sandbox


def add_bridge(sandbox: Sandbox, address: str) -> None:
    """Create the network bridge for the extra hosts and give the sandbox `address` on it."""
    # Without a fixed MAC address the bridge adopts that of a new host, and is briefly unreachable for the others.
    _run_checked(sandbox, "ip link add bridge address 02:00:00:00:00:01 type bridge")
    _run_checked(sandbox, f"ip address add {address}/24 dev bridge && ip link set bridge up")


def add_host(sandbox: Sandbox, name: str, address: str, *private_dirs: str) -> str:
    """Create a host and return the command prefix that runs a command on it."""
    pid_file = f"{CLUSTER_DIR}/{name}.holder"
    mounts = "".join(f"mkdir -p {directory} && mount -t tmpfs tmpfs {directory} && " for directory in private_dirs)
    setup = (
        f"hostname {name} && {mounts} echo $$ >{pid_file}.new && mv {pid_file}.new {pid_file} && exec sleep infinity"
    )
    sandbox.spawn(["unshare", "--uts", "--mount", "--net", "bash", "-c", setup], f"{pid_file}.log")
    connect = (
        f"ip link add {name} master bridge type veth peer name eth0 netns $(cat {pid_file}) && ip link set {name} up"
    )
    _run_checked(sandbox, f"until [ -s {pid_file} ]; do sleep 0.02; done; {connect}")
    enter = f"nsenter --target $(cat {pid_file}) --uts --mount --net"
    _run_checked(
        sandbox, f"{enter} sh -c 'ip address add {address}/24 dev eth0 && ip link set eth0 up && ip link set lo up'"
    )
    return enter


def _run_checked(sandbox: Sandbox, command: str) -> None:
    result = sandbox.run(command)
    assert result.exit == 0, result
