"""Storage checker: schedules the checks and repairs of this controller's files. See `checker` for its messages."""

from actors.checker import Checker


class StorageChecker(Checker):
    """The actor that periodically looks for corrupt files and continues their repair."""

    activity, purpose = "storage check", "checks and repairs the storage"

    def run_round(self) -> None:
        """Check the next files, or continue a repair."""
        self.system.env.scrubber.run_round()
