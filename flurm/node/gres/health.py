"""The health check of a node's scheduled GPUs: their presence, and the errors that their drivers report."""

import re
from collections.abc import Iterator, Sequence
from pathlib import Path

from flurm.core.records.gres import GPU
from flurm.node.gres.detect import GpuHost, detect_gpus
from flurm.node.gres.host import GpuDriverError, read_text
from flurm.node.gres.xid import FATAL_XIDS, XidLog
from flurm.node.nvml import client
from flurm.slurm.gres_device import GresDevice, present_devices
from protocol.node_health import HealthChecks


class GpuChecker:
    """Successive checks of the GPUs below `root`.

    A fatal Xid event remains a problem until the host reboots, the driver shows that the GPU has been reset, or an
    administrator resumes the node.
    """

    def __init__(self, root: Path = Path("/")) -> None:
        """Start without any known event."""
        self._host, self._xids = GpuHost(root=root), XidLog()
        self._found: set[str] = set()
        self._reported: set[str] = set()
        self._awaiting_reset: set[str] = set()

    def check(self, checks: HealthChecks, devices: Sequence[GresDevice] | None) -> str | None:
        """Describe missing or faulty GPUs, or return None. Without `devices`, the GPUs are detected."""
        try:
            devices = detect_gpus(self._host) if devices is None else devices
        except GpuDriverError as error:
            return str(error)
        present = [device for device in present_devices(devices) if device.name == GPU]
        count = sum(device.count for device in present)
        problems = [f"{count} of {checks.gpus} present"] if count < checks.gpus else []
        with_files = [device for device in present if device.files]
        if not with_files and present:  # Jobs can use every GPU of a node that has only a count.
            with_files = [*detect_gpus(self._host, "nvidia"), *detect_gpus(self._host, "rsmi")]
        scheduled = {
            index: device
            for index, device in enumerate(with_files)
            if not checks.gpu_indexes or index in checks.gpu_indexes
        }
        return ", ".join([*problems, *self._nvidia_errors(scheduled, checks), *self._amd_errors(scheduled)]) or None

    def mark_reported(self) -> None:
        """Note that the controller has the result of the last check."""
        self._reported = set(self._found)

    def _nvidia_errors(self, scheduled: dict[int, GresDevice], checks: HealthChecks) -> Iterator[str]:
        by_file = {device.files[0]: device for device in detect_gpus(self._host, "nvidia")}
        gpus: dict[tuple[str, str], int] = {}  # The MIG instances of a GPU are checked once.
        for index, device in scheduled.items():
            if re.fullmatch(r"nvidia\d+|dxg", Path(device.files[0]).name):
                known = device if device.pci_address else by_file.get(device.files[0], device)
                gpus.setdefault((known.pci_address, known.vendor_uuid), index)
        if not gpus:
            return
        if checks.is_in_service:  # An administrator has resumed the node since these were reported.
            while self._reported:
                self._xids.events.pop(self._reported.pop(), None)
        self._xids.read(self._host.root, is_in_service=checks.is_in_service)
        try:
            # This ends a little before the whole check times out, so that its result is the one reported.
            results = client.query("check", checks.timeout_s * 0.9, list(gpus)) or [{}] * len(gpus)
        except client.NvmlError as error:
            results = [{}] * len(gpus)
            yield str(error)
        for ((address, _), index), result in zip(gpus.items(), results, strict=True):
            label = f"GPU {index} ({address})" if address else f"GPU {index}"
            errors = [*self._recovery_errors(address, result.get("needs")), *result.get("errors", ())]
            yield from [f"{label} {' and '.join(errors)}"] if errors else ()
        self._found = set(self._xids.events)

    def _recovery_errors(self, address: str, needs: str | None) -> Iterator[str]:
        """Describe a GPU's fatal event, and the recovery that its driver asks for."""
        if needs:
            self._awaiting_reset.add(address)
        elif needs == "" and address in self._awaiting_reset:
            self._awaiting_reset.remove(address)
            self._xids.events.pop(address, None)
        if xid := self._xids.events.get(address):
            yield f"had Xid {xid} ({FATAL_XIDS[xid]})"
        if xid or needs:
            yield f"needs {needs or 'a reboot'}"

    def _amd_errors(self, scheduled: dict[int, GresDevice]) -> Iterator[str]:
        for index, device in scheduled.items():
            counters = self._host.root / "sys/class/drm" / Path(device.files[0]).name / "device/ras/umc_err_count"
            if match := re.search(r"(?m)^ue: ([1-9]\d*)", read_text(counters)):
                yield f"GPU {index} has {match[1]} uncorrected ECC errors"
