"""Three joined machines with two mock GPUs each, and a laptop whose browser reaches them through `flurm ui`."""

import contextlib
import re
from collections.abc import Iterator

from playwright.sync_api import expect

from tests.support.hosts.gpus import WITH_LIBRARIES, install_gpus
from tests.support.hosts.laptop import USER, add_laptop, log_in
from tests.support.hosts.machines import Machines
from tests.support.hosts.network import TIMEOUT_S, Host, Network
from tests.support.hosts.project import Project
from tests.support.waiting import wait_until
from tests.support.web.browser import chromium, open_tab

NAMES = ("one", "two", "three")
UI_PORT = 9091


def _add_gpus(host: Host) -> str:
    install_gpus(host, 0, 1)
    host.check("mkdir -p /etc/flurm; printf '[flurm.slurmd]\\ncpus = 8\\nmemory = 8000\\n' > /etc/flurm/flurm.toml")
    return WITH_LIBRARIES


class LaptopLab:
    """The machines, the laptop on which dana is logged in as alice, her project there and her browser."""

    def __init__(self, network: Network) -> None:
        self.network, self.machines = network, Machines(network, *NAMES, prepare=_add_gpus)
        self.machines.wait_for_voters("one", *NAMES)
        self.machines["one"].check("flurm remote enable")
        self.laptop = add_laptop(network)
        log_in(self.laptop, self.machines["one"], "alice")
        self.project = Project(self.laptop, "project", USER)
        self.laptop.spawn("flurm ui", f"/mnt/{USER}/ui.log", USER)
        self.link = wait_until(lambda: re.search(r"http://\S+", self.laptop.run("cat ui.log", USER).stdout), TIMEOUT_S)[
            0
        ]
        self.browser = None

    @classmethod
    @contextlib.contextmanager
    def create(cls) -> Iterator[LaptopLab]:
        """Yield a new lab on a network of its own."""
        with Network(has_slurm=False) as network:
            lab = cls(network)
            with chromium(lab.laptop, USER) as lab.browser:
                yield lab

    @contextlib.contextmanager
    def open(self, path: str) -> Iterator:
        """Yield a tab that has opened the link of `flurm ui`, and then `path`."""
        with open_tab(self.browser, UI_PORT) as page:
            page.goto(self.link)
            expect(page.locator("#live")).to_have_text("live")
            page.goto(path)
            yield page

    def wait_for(self, command: str, text: str) -> None:
        """Wait until the output of a command on the laptop contains `text`."""
        wait_until(lambda: text in self.project.run(command).stdout, TIMEOUT_S)
