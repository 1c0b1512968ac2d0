"""A minimal `docker compose` for sandboxes without a container engine.

It implements only what deploy/ and its documentation need. Services are read from `project.json`, which holds the
images and the output of the real `docker compose config`. A container is an overlay of its image's layers in private
namespaces, with the configured user, capabilities, mounts and networks. Its address disappears when it stops. Memory
and log limits, published ports and restart policies are ignored.

The script uses only the standard library, because it runs for every `exec`.
"""

import argparse
import contextlib
import ctypes
import fcntl
import ipaddress
import json
import os
import select
import shutil
import signal
import subprocess
import sys
import time
from concurrent.futures import ThreadPoolExecutor
from pathlib import Path

HOME = Path("/mnt/docker")
TIMEOUT_S = 240
CAPABILITIES = "chown dac_override fowner fsetid kill setgid setuid setpcap net_bind_service net_raw sys_chroot mknod"
"""The capabilities that Docker grants to root by default."""
DEVICES = ("null", "zero", "random", "urandom", "tty")


def check_call(*args: object) -> None:
    subprocess.run([str(arg) for arg in args], check=True)


class Container:
    """The container of one service, running or stopped."""

    def __init__(self, project: dict, name: str) -> None:
        self.project, self.name, self.service = project, name, project["services"][name]
        self.image = project["images"].get(self.service["image"])
        self.directory = HOME / "containers" / name
        self.root = self.directory / "root"

    @property
    def pid(self) -> int:
        """The PID of the container's first process, or 0 if it is not running."""
        with contextlib.suppress(OSError, ValueError):
            parent_pid = int((self.directory / "holder").read_text())
            return int(Path(f"/proc/{parent_pid}/task/{parent_pid}/children").read_text())
        return 0

    def chroot_command(self, args: list[str], user: str | None = None) -> list[str]:
        """Return the command that runs `args` in the container, for a caller already in its namespaces."""
        uid, _, gid = (user or self.service.get("user") or self.image["user"]).partition(":")
        entries = [line.split(":") for line in Path(self._find_in_image("/etc/passwd")).read_text().splitlines()]
        entry = next((item for item in entries if uid in (item[0], item[2])), ["", "", uid, "0", "", "/"])
        capabilities = [] if "ALL" in self.service.get("cap_drop", ()) else CAPABILITIES.split()
        capabilities += self.service.get("cap_add", ())
        privileges = ["--bounding-set", ",".join(["-all", *(f"+{item}" for item in capabilities)])]
        privileges += ["--no-new-privs"] * ("no-new-privileges:true" in self.service.get("security_opt", ()))
        groups = ["--groups", self.service["group_add"][0]] if "group_add" in self.service else ["--clear-groups"]
        variables = {"HOME": entry[5]} | self.image["environment"] | self.service.get("environment", {})
        return [
            *(
                "chroot",
                str(self.root),
                "setpriv",
                "--reuid",
                entry[2],
                "--regid",
                gid or entry[3],
                *groups,
                *privileges,
            ),
            *("env", "-i", "-C", self.service.get("working_dir", "/"), *map("=".join, variables.items()), *args),
        ]

    def exec_command(self, args: list[str], user: str | None = None) -> list[str]:
        """Return the command that runs `args` in the container, for a caller outside it."""
        return [
            "nsenter",
            "--target",
            str(self.pid),
            "--mount",
            "--uts",
            "--net",
            "--pid",
            *self.chroot_command(args, user),
        ]

    def start(self, *, keep_files: bool = False) -> subprocess.Popen:
        """Start the container, by default from a fresh copy of its image. Return the process with its namespaces."""
        if not keep_files:
            shutil.rmtree(self.directory, ignore_errors=True)
        (self.directory / "begun").unlink(missing_ok=True)
        for subdir in ("root", "upper", "work"):
            (self.directory / subdir).mkdir(parents=True, exist_ok=True)
        with (HOME / "lock").open("w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            self._set_up_network()
            self._make_volumes()
        prefix = ["nsenter", f"--net=/run/netns/{self.name}", "unshare", "--mount", "--uts", "--ipc", "--pid", "--fork"]
        with (HOME / f"{self.name}.log").open("a") as log:
            parent = subprocess.Popen(
                [*prefix, "--kill-child", sys.executable, "-IS", __file__, "--be", self.name],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
        (self.directory / "holder").write_text(str(parent.pid))
        return parent

    def stop(self, number: int = signal.SIGTERM) -> None:
        """Stop the container with a signal. Fail if it does not exit in time, where Docker would kill it."""
        if pid := self.pid:
            pidfd = ctypes.CDLL(None).pidfd_open(pid, 0)  # conda's Python has no os.pidfd_open
            os.kill(pid, number)
            if not select.select([pidfd], [], [], TIMEOUT_S)[0]:
                sys.exit(f"{self.name} does not end")
        if Path(f"/run/netns/{self.name}").exists():
            for index, _ in enumerate(self.service.get("networks", ())):
                check_call("ip", "-netns", self.name, "link", "delete", f"eth{index}")
            check_call("ip", "netns", "delete", self.name)

    def is_healthy(self) -> bool:
        if not self.pid or not (self.directory / "begun").exists():
            return False
        kind, *args = self.service["healthcheck"]["test"]
        assert kind == "CMD"
        return subprocess.run(self.exec_command(args), capture_output=True, check=False).returncode == 0

    def wait_until_healthy(self, parent: subprocess.Popen | None) -> None:
        deadline_s = time.monotonic() + TIMEOUT_S
        while not self.is_healthy():
            if time.monotonic() > deadline_s or (parent is not None and parent.poll() is not None):
                sys.exit(f"{self.name} is not healthy:\n{(HOME / f'{self.name}.log').read_text()[-3000:]}")
            time.sleep(0.3)

    def run_as_pid_1(self) -> None:
        """Set up the container's file system, then exec its command or supervise it like Docker's init."""
        check_call("mount", "-t", "proc", "proc", "/proc")
        check_call("hostname", self.service.get("hostname", self.name))
        Path("/proc/sys/net/ipv4/ip_unprivileged_port_start").write_text("0")
        self._mount()
        args = [*self.image["entrypoint"], *(self.service.get("command") or self.image["cmd"])]
        if not self.service.get("init"):
            self._exec_entrypoint(args)
        child = os.posix_spawnp("chroot", self.chroot_command(args), os.environ, setsigdef=(signal.SIGPIPE,))
        signal.signal(signal.SIGTERM, lambda *_: os.kill(child, signal.SIGTERM))
        (self.directory / "begun").touch()
        while (reaped := os.wait())[0] != child:
            pass
        sys.exit(os.waitstatus_to_exitcode(reaped[1]))

    def _exec_entrypoint(self, args: list[str]) -> None:
        """Exec the container's command. With `cgroup_parent`, first make that cgroup v2 group its cgroup root."""
        command = self.chroot_command(args)
        if group := self.service.get("cgroup_parent"):
            Path(group, "cgroup.procs").write_text("0")
            mount = f'mount -t cgroup2 cgroup2 {self.root}/sys/fs/cgroup && exec "$@"'
            command = ["unshare", "--cgroup", "sh", "-c", mount, "-", *command]
        signal.signal(signal.SIGPIPE, signal.SIG_DFL)
        (self.directory / "begun").touch()
        os.execvp(command[0], command)

    def _find_in_image(self, path: str) -> str | None:
        return next((layer + path for layer in reversed(self.image["layers"]) if Path(layer + path).exists()), None)

    def _addresses(self, name: str) -> dict[str, str]:
        """Return a service's IP addresses, by network."""
        addresses = {}
        for network, settings in self.project["services"][name].get("networks", {}).items():
            default = {"subnet": f"172.31.{list(self.project['networks']).index(network)}.0/24"}
            subnet = self.project["networks"][network].get("ipam", {}).get("config", [default])[0]["subnet"]
            fallback = ipaddress.ip_network(subnet)[200 + list(self.project["services"]).index(name)]
            addresses[network] = (settings or {}).get("ipv4_address", str(fallback))
        return addresses

    def _set_up_network(self) -> None:
        check_call("ip", "netns", "add", self.name)
        check_call("ip", "-netns", self.name, "link", "set", "lo", "up")
        for number, (network, address) in enumerate(self._addresses(self.name).items()):
            bridge, inner, outer = f"br-{network}", f"eth{number}", f"v{ipaddress.ip_address(address).packed.hex()}"
            if subprocess.run(["ip", "link", "show", bridge], capture_output=True, check=False).returncode:
                check_call("ip", "link", "add", bridge, "up", "type", "bridge")
            mac = f"02:42:{ipaddress.ip_address(address).packed.hex(':')}"
            peer = ("peer", "name", inner, "address", mac, "netns", self.name)
            check_call("ip", "link", "add", outer, "up", "master", bridge, "type", "veth", *peer)
            check_call("ip", "-netns", self.name, "address", "add", f"{address}/24", "dev", inner)
            check_call("ip", "-netns", self.name, "link", "set", inner, "up")

    def _make_volumes(self) -> None:
        """Create missing volumes, each initialised from the image's contents at its mount point."""
        (HOME / "volumes").mkdir(exist_ok=True)
        for volume in self.service.get("volumes", ()):
            directory = HOME / "volumes" / volume["source"]
            if volume["type"] == "volume" and not directory.exists():
                image_path = self._find_in_image(volume["target"])
                check_call("cp", "-a", image_path, directory) if image_path else directory.mkdir()
                check_call("find", directory, "-type", "c", "-delete")  # overlayfs whiteouts

    def _render_hosts(self) -> str:
        """Return /etc/hosts as Docker writes it, plus the services that Docker's DNS would resolve."""
        lines = ["127.0.0.1 localhost"]
        lines += [" ".join(reversed(entry.split("="))) for entry in self.service.get("extra_hosts", ())]
        fixed = {line.split()[1] for line in lines} - {self.name}
        for name in self.project["services"].keys() - fixed:
            reachable = (
                ip for network, ip in self._addresses(name).items() if network in self.service.get("networks", ())
            )
            lines += [f"{address} {name}" for address in reachable]
        return "\n".join(lines) + "\n"

    def _mount(self) -> None:
        root, lower = self.root, ":".join(reversed(self.image["layers"]))
        layers = f"lowerdir={lower},upperdir={self.directory}/upper,workdir={self.directory}/work"
        check_call("mount", "-t", "overlay", "-o", layers, "overlay", root)
        (root / "etc/hosts").write_text(self._render_hosts())
        (root / "etc/hostname").write_text(os.uname().nodename + "\n")
        (root / "etc/resolv.conf").write_text("nameserver 127.0.0.1\n")
        check_call("mount", "-t", "proc", "proc", root / "proc")
        check_call("mount", "--bind", "-o", "ro", root / "proc/sys", root / "proc/sys")
        check_call("mount", "-t", "sysfs", "-o", "ro", "sysfs", root / "sys")
        check_call("mount", "-t", "tmpfs", "-o", "mode=755", "tmpfs", root / "dev")
        check_call(
            "cp", "-a", *(f"/dev/{entry}" for entry in (*DEVICES, "fd", "stdin", "stdout", "stderr")), root / "dev"
        )
        check_call("mount", "--mkdir", "-t", "devpts", "-o", "newinstance,ptmxmode=666", "devpts", root / "dev/pts")
        (root / "dev/ptmx").symlink_to("pts/ptmx")
        for entry in (*self.service.get("tmpfs", ()), f"/dev/shm:mode=1777,size={self.service.get('shm_size', '64m')}"):
            target, _, options = entry.partition(":")
            check_call("mount", "--mkdir", "-t", "tmpfs", "-o", f"noexec,nosuid,{options}", "tmpfs", f"{root}{target}")
        for volume in sorted(self.service.get("volumes", ()), key=lambda item: item["target"]):
            source = HOME / "volumes" / volume["source"] if volume["type"] == "volume" else volume["source"]
            mode = "ro" if volume.get("read_only") else "rw"
            check_call(
                "mount", *["--mkdir"] * Path(source).is_dir(), "--bind", "-o", mode, source, f"{root}{volume['target']}"
            )
        if self.service.get("read_only"):
            check_call("mount", "-o", "remount,bind,ro", root)


def up(project: dict, names: list[str], *, no_deps: bool, force_recreate: bool) -> None:
    """Start services, each after its dependencies are healthy or have exited successfully."""
    names = names or list(project["services"])

    def start_service(name: str) -> None:
        container = Container(project, name)
        for dependency in () if no_deps else container.service.get("depends_on", ()):
            futures[dependency].result()
        if container.image is None:
            print(f"{name}: not started, there is no {container.service['image']} here")
        elif "healthcheck" not in container.service:
            run_to_completion(container)
        elif container.pid and not force_recreate:
            container.wait_until_healthy(None)
        else:
            container.stop()
            container.wait_until_healthy(container.start())

    def submit_with_dependencies(name: str) -> None:
        for dependency in () if no_deps else project["services"][name].get("depends_on", ()):
            submit_with_dependencies(dependency)
        if name not in futures:
            futures[name] = threads.submit(start_service, name)

    futures: dict = {}
    with ThreadPoolExecutor(len(project["services"])) as threads:
        for name in names:
            submit_with_dependencies(name)
    for future in futures.values():
        future.result()


def run_to_completion(container: Container) -> None:
    status = container.start().wait(TIMEOUT_S)
    container.stop()
    if status:
        sys.exit(f"{container.name} has failed:\n{(HOME / f'{container.name}.log').read_text()[-3000:]}")


def make_parser() -> argparse.ArgumentParser:
    commands = (root_parser := argparse.ArgumentParser("docker compose")).add_subparsers(dest="command", required=True)
    for name, flags, options in (
        ("config", "--services", ""),
        ("up", "--detach --wait --no-deps --no-build --force-recreate", ""),
        ("run", "--rm --no-deps -T", ""),
        ("ps", "", "--format"),
        ("exec", "-T", "--user"),
        ("stop", "", ""),
        ("kill", "", ""),
        ("start", "", ""),
    ):
        command = commands.add_parser(name)
        for flag in flags.split():
            command.add_argument(flag, action="store_true")
        for option in options.split():
            command.add_argument(option)
        command.add_argument("words", nargs=argparse.REMAINDER)
    return root_parser


def main(subcommand: str, *args: str) -> None:
    project = json.loads((HOME / "project.json").read_text())
    if subcommand == "--be":
        Container(project, args[0]).run_as_pid_1()
    assert subcommand == "compose"
    options = make_parser().parse_args(args)
    match options.command, options.words:
        case "config", []:
            print(*project["services"], sep="\n")
        case "up", names:
            up(project, names, no_deps=options.no_deps, force_recreate=options.force_recreate)
        case "run", [name]:
            run_to_completion(Container(project, name))
        case "ps", [name] if options.format == "{{.Health}}":
            print("healthy" if Container(project, name).is_healthy() else "")
        case "exec", [name, *command]:
            os.execvp("nsenter", Container(project, name).exec_command(command, options.user))
        case "stop" | "kill", names:
            for name in names or reversed(project["services"]):
                Container(project, name).stop(signal.SIGKILL if options.command == "kill" else signal.SIGTERM)
        case "start", names:
            for name in names:
                Container(project, name).stop()
                Container(project, name).start(keep_files=True)
        case _:
            sys.exit(f"not known here: {args}")


if __name__ == "__main__":
    main(*sys.argv[1:])
