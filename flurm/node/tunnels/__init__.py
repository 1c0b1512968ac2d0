"""The tunnel server, which connects a job's owner to sshd, Jupyter or a port inside the job (`protocol.tunnels`).

It is the task of a step, so it and all that it starts have the job's user and limits. It listens on no port. Its only
socket is in the step's spool directory, where only flurmd's user can connect.

    launch     makes a step run the server, in flurmd and the stepd
    server     the main loop, with a child process for each tunnel
    services   starts sshd and Jupyter
    session    starts each command and shell of the user
    idle       decides when a job of `flurm dev` ends
    sshd       finds OpenSSH's programs
    terminals  lets sshd open terminals without privileges
    tls_relay  decrypts a tunnel from another host, outside the job

`locked_password` lets sshd admit root whose password is locked.

`locked_password` lets sshd admit root whose password is locked.

The server uses only the standard library, because it counts toward the job's memory and runs under `python -I`.
"""
