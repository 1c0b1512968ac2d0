"""The port on which a task of `flurm doctor --cluster` waits for its peer."""

import socket
import threading

from flurm.cli.cluster.doctor import node_probe


def test_only_the_peer_with_the_token_gets_an_answer():
    with socket.create_server(("127.0.0.1", 0)) as listener:
        server = threading.Thread(target=node_probe._serve, args=(listener, b"token"), daemon=True)
        server.start()
        host, port = listener.getsockname()
        assert node_probe._connect(host, port, b"guess", 0) == "another program answers there"
        assert node_probe._connect(host, port, b"token", 0) == ""
        server.join(30)
