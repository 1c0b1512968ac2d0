"""The client of a cluster to which this host does not belong. It needs only outbound HTTPS to a gateway.

    codes        one-time codes, which also pin the cluster's CA
    log_in       exchanges a code for a personal credential
    store        the user's stored logins
    session      carries the commands' ordinary requests over the gateway
    submission   the owner, directory and environment of a job

`flurm.client.login_selection` decides whether a command uses this package.
"""
