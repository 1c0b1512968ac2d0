"""Replica checker: schedules the comparison of this controller's state with others. See `checker` for its messages."""

from typing import Any

from actors.checker import Checker
from flurm.otp import Ok


class ReplicaChecker(Checker):
    """The actor that periodically compares this replica with its peers. It is idle on a standalone controller."""

    activity, purpose = "state comparison", "compares state checksums with other controllers"

    def init(self, args: dict[str, Any]) -> Ok:
        """Schedule the first state comparison with the other controllers, unless this one is standalone."""
        return Ok(None) if self.system.env.verifier is None else super().init(args)

    def run_round(self) -> None:
        """Compare state checksums with the other controllers once."""
        assert self.system.env.verifier is not None
        self.system.env.verifier.run_round()
