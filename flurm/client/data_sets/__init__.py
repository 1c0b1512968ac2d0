"""The client's side of data sets. It talks to the leader about versions, and to nodes about their files.

source    checks and measures what is to be uploaded
transfer  uploads and downloads a version, and continues after an interruption
fetches   asks a job's nodes how far they are with its data sets
"""
