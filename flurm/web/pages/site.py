"""State shared by all web UI requests of one HTTP server."""

from collections import Counter

import anyio

from flurm.controller.environment import ControllerSystem
from flurm.web.pages.forecast import ForecastCache
from flurm.web.pages.job_groups import JobGroupCache
from flurm.web.pages.probes import NodeProbes, RefreshingCache
from flurm.web.pages.render_queue import RenderQueue
from flurm.web.pages.repeated_forms import RecentForms
from flurm.web.pages.usage_sampler import UsageSampler

OIDC_THREADS = 8


class Site:
    """The render queue, caches and node clients that all web UI requests share.

    If `fixed_uid` is set, there is no login and every request gets that user's view.
    """

    def __init__(self, system: ControllerSystem, fixed_uid: int | None = None) -> None:
        """Create the render queue, caches and node clients that all web UI requests share.

        If `fixed_uid` is set, there is no login and every request gets that user's view.
        """
        self.system = system
        self.fixed_uid = fixed_uid
        self.render_queue = RenderQueue()
        self.streams = Counter[int]()
        """The number of open event streams by uid."""
        self.oidc_threads = anyio.CapacityLimiter(OIDC_THREADS)
        """The only threads that wait for the identity provider."""
        self.job_groups = JobGroupCache()
        self.probes = NodeProbes(system.env)
        self.usage_sampler = UsageSampler(system.env, self.probes)
        self.histories = RefreshingCache()
        self.results = RefreshingCache()
        self.controllers = RefreshingCache()
        self.gpu_listings = RefreshingCache()
        self.forms = RecentForms()
        self.forecasts = ForecastCache(system.env)
