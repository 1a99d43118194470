"""`amqbroker cluster`: generates the files of a secure cluster, and installs them.

The operator's machine has the *cluster directory* (directory.py). Its *plan* (plan.py) holds the
nodes, secrets and certificates (certificates.py), and all other files are derived from the plan:
the clients' settings (clients.py), and one *bundle* (bundle.py) with each node's configuration
(node_files.py).

On a node, install.py checks the machine (checks.py), writes the bundle's files while keeping the
operator's edits (changes.py, edits.py), and leaves the processes to systemd (services.py).
zookeeper.py starts a ZooKeeper server, and trial.py runs a whole cluster on one machine.
"""
