"""Findings: the problems that need an operator's attention.

kinds.py declares them, queue_problems.py judges one queue, and report.py ranks the results. The
other modules each examine one cause, such as an idle consumer or a failing disk.
"""
