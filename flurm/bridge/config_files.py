"""Messages that carry configuration files: the REQUEST_CONFIG response and reconfigure requests."""

from flurm.config.configless import ConfigFiles, ServedFile
from protocol import messages as wire
from protocol.constants import ConfigRequestFlag, MessageType
from protocol.schema import Record


def build_config_response(files: ConfigFiles, version: int, flags: int) -> wire.ConfigResponse:
    """Build the REQUEST_CONFIG response for a client, node daemon or sackd, as selected by `flags`."""
    is_slurmd = bool(flags & ConfigRequestFlag.SLURMD)
    served = files.for_version(version, for_client=not is_slurmd)
    return wire.ConfigResponse([_file_to_wire(file) for file in served], files.spool_dir)


def build_sackd_reconfigure(files: ConfigFiles, version: int) -> tuple[MessageType, Record]:
    """Build the message that sends a changed configuration to a sackd."""
    served = [_file_to_wire(file) for file in files.for_version(version, for_client=True)]
    return MessageType.REQUEST_RECONFIGURE_SACKD, wire.ConfigResponse(served, None)


def build_node_reconfigure(files: ConfigFiles | None, version: int) -> tuple[MessageType, Record | None]:
    """Build the message that notifies a node daemon of a configuration change.

    In configless mode it includes the files. As with slurmctld, this is so even if the daemon uses local files.
    """
    if files is None:
        return MessageType.REQUEST_RECONFIGURE, None
    served = [_file_to_wire(file) for file in files.for_version(version, for_client=False)]
    return MessageType.REQUEST_RECONFIGURE_WITH_CONFIG, wire.ConfigResponse(served, None)


def _file_to_wire(file: ServedFile) -> wire.ConfigFile:
    """Convert a file served in configless mode to its Slurm protocol record."""
    return wire.ConfigFile(
        exists=file.text is not None, execute=file.executable, file_name=file.name, file_content=file.text
    )
