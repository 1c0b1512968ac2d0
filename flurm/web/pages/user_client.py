"""The client of the commands for a logged-in user, so that a page can run the same code as a command."""

from flurm.client.connection import VERSION, ControllerClient
from flurm.client.errors import RpcError
from flurm.web.auth import HttpUser, PersistentRpcError
from protocol.constants import MessageType
from protocol.schema import Record
from protocol.versions import NEWEST


class UserClient(ControllerClient):
    """A controller client with a web user's identity. Its calls block, so use it in `HttpUser.run_in_thread`."""

    def __init__(self, user: HttpUser) -> None:
        """Send requests to this controller's handlers, and sign those to other daemons, as `user`."""
        config = user.system.env.config
        super().__init__([], user.signer, config.message_timeout, cluster=config.cluster_name, config=config)
        self._user = user

    @property
    def uid(self) -> int:
        """The web user's uid."""
        return self._user.uid

    def request(
        self,
        msg_type: MessageType,
        record: Record | None = None,
        *,
        address: tuple[str, int] | None = None,
        version: int = VERSION,
    ) -> Record:
        """Send a request and return the response body. Raises RpcError."""
        is_submission = msg_type == MessageType.REQUEST_SUBMIT_BATCH_JOB  # An older version lacks some options.
        try:
            return self._user.ask(msg_type, record, NEWEST if is_submission else version)
        except PersistentRpcError as error:
            raise RpcError(error.code, str(error)) from error

    def _escapes_responses(self) -> bool:
        return False  # The controller's own terminal, if it has one, does not show them.
