"""Runs ordinary applications on two builds, and fails if the newer one serves them worse.

`deployment.py` starts one build as a node or a cluster. `run.py` takes the `applications/` through
the `phases.py` together, each as a `tenant.py` with its own virtual host, while the operator
creates the `conditions.py`. `comparison.py` judges their observations, with the exceptions in
`accepted.py`.
"""
