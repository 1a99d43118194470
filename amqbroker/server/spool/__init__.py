"""The spool: temporary files for output that its receiver has not accepted, while memory is short.

Output that may have to wait is put into a `Backlog` (backlog.py), and leaves it in chunks. When an
output budget (core/resources/output_budget.py) runs short, the `Spool` (spool.py) writes the oldest
backlogs to unlinked, encrypted files (files.py). A receiver therefore waits only for its own socket
and for the disk. link_bodies.py applies this to the messages that links keep for a resend. The
same files take the publishes for a silent node (cluster/clients/spill.py), and the input of held
publishers (sessions/flow/read_ahead.py).
"""
