"""The other controllers, which every page names in case its own stops answering or loses the majority."""

from typing import NamedTuple

from flurm.config.addresses import is_loopback
from flurm.config.records import bracket_ipv6
from flurm.web.pages.request import PageRequest


class OtherController(NamedTuple):
    """A controller, and the same page there. `url` is "" if its web UI listens only on its loopback interface."""

    name: str
    url: str


def list_other_controllers(page: PageRequest) -> list[OtherController]:
    """Return the other controllers, unless PrivateData hides the cluster's machines from the user."""
    config = page.context.config
    if len(config.controllers) < 2 or not page.viewer.can_see_nodes():
        return []
    is_open = config.http_port and config.http_host not in ("", "localhost") and not is_loopback(config.http_host)
    scheme, own = "https" if config.uses_https else "http", config.local_controller
    return sorted(
        OtherController(
            entry.name or entry.host,
            f"{scheme}://{bracket_ipv6(entry.host)}:{config.http_port}{page.return_url}" if is_open else "",
        )
        for entry in config.controllers
        if entry != own
    )
