"""The client's side of tunnels into jobs (`protocol.tunnels`), for `flurm ssh`, `flurm forward` and `flurm dev`.

targets      finds the job that the user means, and says why it cannot be reached
websocket    opens a tunnel through any gateway, and copies a stream through it
openssh      the user's key, the jobs' host keys and the settings for ssh
forwarding   the local port of `flurm forward`
guarded_port the local port for a browser, behind which is the `web_ui` or `tensorboard`
"""
