"""`docker compose` for a sandbox without a container engine: what deploy/ and its documentation ask of it, and no more.

Services are read from `project.json`, which holds what the real `docker compose config` has made of the files, and the
images. A container is an overlay of its image's layers in namespaces of its own, with the user, capabilities, mounts
and networks that the files give it; its address goes when it does. Limits of memory and logs, published ports and
restarts are not carried out. A program of the standard library alone: it is run for every `exec`.
"""

from __future__ import annotations

import argparse
import contextlib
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
PATIENCE_S = 240
CAPABILITIES = "chown dac_override fowner fsetid kill setgid setuid setpcap net_bind_service net_raw sys_chroot mknod"
"""What Docker leaves to root."""
DEVICES = ("null", "zero", "random", "urandom", "tty")


def do(*words: object) -> None:
    subprocess.run([str(each) for each in words], check=True)


class Container:
    """That of one service, whether it runs or not."""

    def __init__(self, project: dict, name: str) -> None:
        self.project, self.name, self.service = project, name, project["services"][name]
        self.image = project["images"].get(self.service["image"])
        self.place = HOME / "containers" / name
        self.root = self.place / "root"

    @property
    def pid(self) -> int:
        """Of its first process; 0 where it does not run."""
        with contextlib.suppress(OSError, ValueError):
            holder = int((self.place / "holder").read_text())
            return int(Path(f"/proc/{holder}/task/{holder}/children").read_text())
        return 0

    def inside(self, words: list[str], user: str | None = None) -> list[str]:
        """The command line that runs `words` in it, for who is in its namespaces."""
        uid, _, gid = (user or self.service.get("user") or self.image["user"]).partition(":")
        entries = [line.split(":") for line in Path(self._in_image("/etc/passwd")).read_text().splitlines()]
        entry = next((each for each in entries if uid in (each[0], each[2])), ["", "", uid, "0", "", "/"])
        kept = [] if "ALL" in self.service.get("cap_drop", ()) else CAPABILITIES.split()
        kept += self.service.get("cap_add", ())
        rights = ["--bounding-set", ",".join(["-all", *(f"+{each}" for each in kept)])]
        rights += ["--no-new-privs"] * ("no-new-privileges:true" in self.service.get("security_opt", ()))
        groups = ["--groups", self.service["group_add"][0]] if "group_add" in self.service else ["--clear-groups"]
        variables = {"HOME": entry[5]} | self.image["environment"] | self.service.get("environment", {})
        return [
            *("chroot", str(self.root), "setpriv", "--reuid", entry[2], "--regid", gid or entry[3], *groups, *rights),
            *("env", "-i", "-C", self.service.get("working_dir", "/"), *map("=".join, variables.items()), *words),
        ]

    def entered(self, words: list[str], user: str | None = None) -> list[str]:
        """The same for who is outside."""
        return ["nsenter", "--target", str(self.pid), "--mount", "--uts", "--net", "--pid", *self.inside(words, user)]

    def start(self) -> subprocess.Popen:
        shutil.rmtree(self.place, ignore_errors=True)
        for each in ("root", "upper", "work"):
            (self.place / each).mkdir(parents=True)
        with (HOME / "lock").open("w") as lock:
            fcntl.flock(lock, fcntl.LOCK_EX)
            self._connect()
            self._make_volumes()
        apart = ["nsenter", f"--net=/run/netns/{self.name}", "unshare", "--mount", "--uts", "--ipc", "--pid", "--fork"]
        with (HOME / f"{self.name}.log").open("a") as log:
            holder = subprocess.Popen(
                [*apart, "--kill-child", sys.executable, "-IS", __file__, "--be", self.name],
                stdin=subprocess.DEVNULL,
                stdout=log,
                stderr=log,
                start_new_session=True,
            )
        (self.place / "holder").write_text(str(holder.pid))
        return holder

    def stop(self) -> None:
        """SIGTERM has to do: Docker would kill what has not ended within its time."""
        if pid := self.pid:
            handle = os.pidfd_open(pid)
            signal.pidfd_send_signal(handle, signal.SIGTERM)
            if not select.select([handle], [], [], PATIENCE_S)[0]:
                sys.exit(f"{self.name} does not end")
        if Path(f"/run/netns/{self.name}").exists():
            for number, _ in enumerate(self.service.get("networks", ())):
                do("ip", "-netns", self.name, "link", "delete", f"eth{number}")
            do("ip", "netns", "delete", self.name)

    def is_healthy(self) -> bool:
        if not self.pid or not (self.place / "begun").exists():
            return False
        kind, *words = self.service["healthcheck"]["test"]
        assert kind == "CMD"
        return subprocess.run(self.entered(words), capture_output=True, check=False).returncode == 0

    def await_health(self, holder: subprocess.Popen | None) -> None:
        deadline_s = time.monotonic() + PATIENCE_S
        while not self.is_healthy():
            if time.monotonic() > deadline_s or (holder is not None and holder.poll() is not None):
                sys.exit(f"{self.name} is not healthy:\n{(HOME / f'{self.name}.log').read_text()[-3000:]}")
            time.sleep(0.3)

    def be(self) -> None:
        """Its first process: makes its files, and then is its command, or does as Docker's init does."""
        do("mount", "-t", "proc", "proc", "/proc")
        do("hostname", self.service.get("hostname", self.name))
        Path("/proc/sys/net/ipv4/ip_unprivileged_port_start").write_text("0")
        self._mount()
        words = [*self.image["entrypoint"], *(self.service.get("command") or self.image["cmd"])]
        if not self.service.get("init"):
            self._become(words)
        child = os.posix_spawnp("chroot", self.inside(words), os.environ, setsigdef=(signal.SIGPIPE,))
        signal.signal(signal.SIGTERM, lambda *_: os.kill(child, signal.SIGTERM))
        (self.place / "begun").touch()
        while (ended := os.wait())[0] != child:
            pass
        sys.exit(os.waitstatus_to_exitcode(ended[1]))

    def _become(self, words: list[str]) -> None:
        """With `cgroup_parent`, a group of the unified hierarchy, it has that one as its own and sees no other."""
        command = self.inside(words)
        if group := self.service.get("cgroup_parent"):
            Path(group, "cgroup.procs").write_text("0")
            mount = f'mount -t cgroup2 cgroup2 {self.root}/sys/fs/cgroup && exec "$@"'
            command = ["unshare", "--cgroup", "sh", "-c", mount, "-", *command]
        signal.signal(signal.SIGPIPE, signal.SIG_DFL)
        (self.place / "begun").touch()
        os.execvp(command[0], command)

    def _in_image(self, path: str) -> str | None:
        return next((layer + path for layer in reversed(self.image["layers"]) if Path(layer + path).exists()), None)

    def _addresses(self, name: str) -> dict[str, str]:
        """Of a service, by network."""
        found = {}
        for network, said in self.project["services"][name].get("networks", {}).items():
            usual = {"subnet": f"172.31.{list(self.project['networks']).index(network)}.0/24"}
            subnet = self.project["networks"][network].get("ipam", {}).get("config", [usual])[0]["subnet"]
            spare = ipaddress.ip_network(subnet)[200 + list(self.project["services"]).index(name)]
            found[network] = (said or {}).get("ipv4_address", str(spare))
        return found

    def _connect(self) -> None:
        do("ip", "netns", "add", self.name)
        do("ip", "-netns", self.name, "link", "set", "lo", "up")
        for number, (network, address) in enumerate(self._addresses(self.name).items()):
            bridge, inner, outer = f"br-{network}", f"eth{number}", f"v{ipaddress.ip_address(address).packed.hex()}"
            if subprocess.run(["ip", "link", "show", bridge], capture_output=True, check=False).returncode:
                do("ip", "link", "add", bridge, "up", "type", "bridge")
            hardware = f"02:42:{ipaddress.ip_address(address).packed.hex(':')}"
            peer = ("peer", "name", inner, "address", hardware, "netns", self.name)
            do("ip", "link", "add", outer, "up", "master", bridge, "type", "veth", *peer)
            do("ip", "-netns", self.name, "address", "add", f"{address}/24", "dev", inner)
            do("ip", "-netns", self.name, "link", "set", inner, "up")

    def _make_volumes(self) -> None:
        """A new one begins as what the image has at its place."""
        (HOME / "volumes").mkdir(exist_ok=True)
        for volume in self.service.get("volumes", ()):
            place = HOME / "volumes" / volume["source"]
            if volume["type"] == "volume" and not place.exists():
                found = self._in_image(volume["target"])
                do("cp", "-a", found, place) if found else place.mkdir()
                do("find", place, "-type", "c", "-delete")  # how a layer says that something was removed

    def _hosts(self) -> str:
        """What the file has in Docker, and in the place of its name server the services on the same networks."""
        lines = ["127.0.0.1 localhost"]
        lines += [" ".join(reversed(each.split("="))) for each in self.service.get("extra_hosts", ())]
        fixed = {line.split()[1] for line in lines} - {self.name}
        for name in self.project["services"].keys() - fixed:
            near = (at for network, at in self._addresses(name).items() if network in self.service.get("networks", ()))
            lines += [f"{address} {name}" for address in near]
        return "\n".join(lines) + "\n"

    def _mount(self) -> None:
        root, lower = self.root, ":".join(reversed(self.image["layers"]))
        layers = f"lowerdir={lower},upperdir={self.place}/upper,workdir={self.place}/work"
        do("mount", "-t", "overlay", "-o", layers, "overlay", root)
        (root / "etc/hosts").write_text(self._hosts())
        (root / "etc/hostname").write_text(os.uname().nodename + "\n")
        (root / "etc/resolv.conf").write_text("nameserver 127.0.0.1\n")
        do("mount", "-t", "proc", "proc", root / "proc")
        do("mount", "--bind", "-o", "ro", root / "proc/sys", root / "proc/sys")
        do("mount", "-t", "sysfs", "-o", "ro", "sysfs", root / "sys")
        do("mount", "-t", "tmpfs", "-o", "mode=755", "tmpfs", root / "dev")
        do("cp", "-a", *(f"/dev/{each}" for each in (*DEVICES, "fd", "stdin", "stdout", "stderr")), root / "dev")
        do("mount", "--mkdir", "-t", "devpts", "-o", "newinstance,ptmxmode=666", "devpts", root / "dev/pts")
        (root / "dev/ptmx").symlink_to("pts/ptmx")
        for each in (*self.service.get("tmpfs", ()), "/dev/shm:mode=1777"):
            target, _, options = each.partition(":")
            do("mount", "--mkdir", "-t", "tmpfs", "-o", f"noexec,nosuid,{options}", "tmpfs", f"{root}{target}")
        for volume in self.service.get("volumes", ()):
            source = HOME / "volumes" / volume["source"] if volume["type"] == "volume" else volume["source"]
            how = "ro" if volume.get("read_only") else "rw"
            do("mount", *["--mkdir"] * Path(source).is_dir(), "--bind", "-o", how, source, f"{root}{volume['target']}")
        if self.service.get("read_only"):
            do("mount", "-o", "remount,bind,ro", root)


def up(project: dict, names: list[str], *, alone: bool, again: bool) -> None:
    """Each begins when those that it depends on are healthy, or have ended well."""
    names = names or list(project["services"])

    def bring(name: str) -> None:
        container = Container(project, name)
        for other in () if alone else container.service.get("depends_on", ()):
            brought[other].result()
        if container.image is None:
            print(f"{name}: not started, there is no {container.service['image']} here")
        elif "healthcheck" not in container.service:
            run(container)
        elif container.pid and not again:
            container.await_health(None)
        else:
            container.stop()
            container.await_health(container.start())

    def in_order(name: str) -> None:
        for other in () if alone else project["services"][name].get("depends_on", ()):
            in_order(other)
        if name not in brought:
            brought[name] = threads.submit(bring, name)

    brought: dict = {}
    with ThreadPoolExecutor(len(project["services"])) as threads:
        for name in names:
            in_order(name)
    for each in brought.values():
        each.result()


def run(container: Container) -> None:
    status = container.start().wait(PATIENCE_S)
    container.stop()
    if status:
        sys.exit(f"{container.name} has failed:\n{(HOME / f'{container.name}.log').read_text()[-3000:]}")


def parser() -> argparse.ArgumentParser:
    commands = (top := argparse.ArgumentParser("docker compose")).add_subparsers(dest="command", required=True)
    for name, flags, options in (
        ("config", "--services", ""),
        ("up", "--detach --wait --no-deps --no-build --force-recreate", ""),
        ("run", "--rm --no-deps -T", ""),
        ("ps", "", "--format"),
        ("exec", "-T", "--user"),
        ("stop", "", ""),
    ):
        command = commands.add_parser(name)
        for flag in flags.split():
            command.add_argument(flag, action="store_true")
        for option in options.split():
            command.add_argument(option)
        command.add_argument("words", nargs=argparse.REMAINDER)
    return top


def main(first: str, *words: str) -> None:
    project = json.loads((HOME / "project.json").read_text())
    if first == "--be":
        Container(project, words[0]).be()
    assert first == "compose"
    given = parser().parse_args(words)
    match given.command, given.words:
        case "config", []:
            print(*project["services"], sep="\n")
        case "up", names:
            up(project, names, alone=given.no_deps, again=given.force_recreate)
        case "run", [name]:
            run(Container(project, name))
        case "ps", [name] if given.format == "{{.Health}}":
            print("healthy" if Container(project, name).is_healthy() else "")
        case "exec", [name, *command]:
            os.execvp("nsenter", Container(project, name).entered(command, given.user))
        case "stop", [name]:
            Container(project, name).stop()
        case _:
            sys.exit(f"not known here: {words}")


if __name__ == "__main__":
    main(*sys.argv[1:])
