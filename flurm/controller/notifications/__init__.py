"""Sends the notifications of jobs with --notify to their owners' destinations.

Start with `delivery`, which queues and retries. `events` selects the webhook events that a job has asked for.
`transport` makes one attempt, for which it runs `apprise_sender` in another process. `flurm.app.notification_text`
writes the text.
"""
